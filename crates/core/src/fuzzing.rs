//! Fuzz targets for the state machines and the recording reader. A machine's input is a sequence of steps: arbitrary
//! messages from its peers, interleaved with local events.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_testing::fuzzing::{decoder, encode, generate_values, round_trip, sequence, sessions};

use crate::coordination::{Coordinator, FromSession, SessionId};
use crate::directory::{ActorSpec, Directory, FromNode, NodeInfo, Placement, Restart};
use crate::ids::{Attempt, ClientId, JobId, KindId, NodeId, TaskId, Term, Time, WorkerId};
use crate::protocol::{
    ClientMessage, Input, InputItem, LedgerEntry, LedgerState, Outputs, WorkerEffect, WorkerEffects, WorkerEvent,
    WorkerMessage, WorkerOrder,
};
use crate::record::{Encoder, Header, Reader};
use crate::registry::{Delta, Digest, Registry};
use crate::spec::{Amount, TaskOptions, TaskSpec};
use crate::wire::{
    Assignment, FromClient, FromWorker, InputAt, KindInfo, PROTOCOL_VERSION, Priority, ToWorker, WorkerInfo,
};
use crate::worker::{Effect, Outcome, Worker};
use crate::{coordination, directory, scheduler, worker};

starling_testing::watch_allocations!();

/// The time that a step named `Wait` takes for each unit.
const WAIT_US: u64 = 100_000;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn task(index: u32) -> TaskId {
    TaskId::new(JobId(0), index)
}

#[derive(Serialize, Deserialize)]
enum SchedulerStep {
    WorkerJoins(u8, WorkerInfo),
    Worker(u8, WorkerMessage),
    WorkerLost(u8),
    ClientJoins(u8),
    Client(u8, ClientMessage),
    ClientLost(u8),
    /// The worker of the oldest assignment finishes it, with an output of this size.
    Finish(u64),
    Logged,
    Recovered,
    Wait(u8),
}

decoder!(scheduler_messages, "scheduler", scheduler_sessions());

/// The first byte says whether the scheduler takes over from another one.
fn scheduler_messages(bytes: &[u8]) {
    run_scheduler(bytes, |_, _| ());
}

fn header(has_ledger: bool) -> Header {
    let kinds = vec![KindInfo { kind: KindId(1), name: "work".into(), signature: "fn()".into() }];
    let config = scheduler::Config { kinds, tasks_max: 20, ..scheduler::Config::default() };
    let (term, first_job) = if has_ledger { (Term(1), JobId(1)) } else { (Term(0), JobId(0)) };
    Header { config, term, first_job, has_ledger, started_unix_ms: 0 }
}

fn run_scheduler(bytes: &[u8], mut observe: impl FnMut(Time, &Input)) {
    let Some((first, steps)) = bytes.split_first() else { return };
    let (mut machine, mut effects, mut now) = (header(first % 2 == 1).scheduler(), Outputs::default(), 0);
    let (worker_id, client_id) = (|number: u8| WorkerId(number.into()), |number: u8| ClientId(number.into()));
    for step in sequence(steps) {
        let event = match step {
            SchedulerStep::WorkerJoins(id, info) => {
                Input::WorkerJoined { worker: worker_id(id), info, protocol: PROTOCOL_VERSION }
            }
            SchedulerStep::Worker(id, message) => Input::FromWorker { worker: worker_id(id), message },
            SchedulerStep::WorkerLost(id) => Input::WorkerLost { worker: worker_id(id), blames_tasks: true },
            SchedulerStep::ClientJoins(id) => Input::ClientJoined { client: client_id(id) },
            SchedulerStep::Client(id, message) => Input::FromClient { client: client_id(id), message },
            SchedulerStep::ClientLost(id) => Input::ClientLost { client: client_id(id) },
            SchedulerStep::Finish(nbytes) => {
                let mut assignments =
                    effects.to_workers.extract_if(.., |sent| matches!(sent.1, WorkerOrder::Base(ToWorker::Compute(_))));
                let Some((worker, WorkerOrder::Base(ToWorker::Compute(Assignment { task, attempt, .. })))) =
                    assignments.next()
                else {
                    continue;
                };
                let message = FromWorker::Finished { task, attempt, nbytes, run_us: nbytes, inline: None };
                Input::FromWorker { worker, message: message.into() }
            }
            SchedulerStep::Logged if effects.to_log.is_empty() => continue,
            SchedulerStep::Logged => Input::Logged(effects.to_log.remove(0)),
            SchedulerStep::Recovered => Input::Recovered,
            SchedulerStep::Wait(units) => {
                now += u64::from(units) * WAIT_US;
                Input::Tick
            }
        };
        observe(Time(now), &event);
        machine.apply(Time(now), event, &mut effects);
        machine.check_invariants();
    }
}

fn scheduler_sessions() -> Vec<Vec<u8>> {
    use SchedulerStep::{Client, ClientJoins, ClientLost, Finish, Logged, Recovered, Wait, WorkerJoins, WorkerLost};
    let spec = |(index, inputs): (u32, &[u32])| TaskSpec {
        task: task(index),
        kind: KindId(1),
        payload: Bytes::new(),
        inputs: inputs.into(),
        options: TaskOptions::default(),
    };
    let tasks: Vec<_> = (0..).zip([&[][..], &[], &[0, 1], &[2], &[2, 0]]).map(spec).collect();
    let joins = |id| WorkerJoins(id, WorkerInfo { node: node(id), nthreads: 1, ..WorkerInfo::default() });
    let (job, token, name) = (JobId(0), 0, String::from("job"));
    let restore =
        FromClient::Restore { job, token, tasks: tasks.clone(), values: vec![], failed: vec![], end: Some(5) };
    let openings = [
        [FromClient::OpenJob { name: name.clone(), token }, FromClient::Submit { job, token, kinds: vec![], tasks }],
        [FromClient::Resume { token, job, name }, restore],
    ];
    let client_steps = generate_values().into_iter().map(|message| Client(0, message));
    let worker_steps = generate_values().into_iter().map(|message| SchedulerStep::Worker(1, message));
    let arbitrary_steps: Vec<_> = client_steps.chain(worker_steps).collect();
    let mut samples = Vec::new();
    for (first, [open, submit]) in (0..).zip(openings) {
        let start = [ClientJoins(0), joins(0), joins(1), Client(0, open.into()), Client(0, submit.into()), Recovered];
        let run = [Finish(10), Finish(1 << 30), Logged, Wait(1), Finish(10), WorkerLost(0), Finish(10), ClientLost(0)];
        let valid: Vec<_> = start.into_iter().chain(run).collect();
        samples.extend(sessions(&valid, &arbitrary_steps).into_iter().map(|steps| [vec![first], steps].concat()));
    }
    samples
}

decoder!(
    recording,
    "scheduler",
    scheduler_sessions().iter().map(|session| {
        let mut events = Vec::new();
        run_scheduler(session, |now, input| events.push(InputItem::Input(now, input.clone())));
        record_of(&header(false), &events)
    })
);

fn recording(bytes: &[u8]) {
    for file in [bytes, &with_checksums(bytes.to_vec())] {
        let Some((header, items)) = read_record(file) else { continue };
        let reencoded = record_of(&header, &items);
        assert_eq!(read_record(&reencoded).map(|(_, items)| items.len()), Some(items.len()));
    }
}

/// The header of a record, and its items up to the first error.
fn read_record(file: &[u8]) -> Option<(Header, Vec<InputItem>)> {
    let mut reader = Reader::open(file).ok()?;
    let items = std::iter::from_fn(|| reader.next_input()?.ok()).collect();
    Some((reader.header().clone(), items))
}

fn record_of(header: &Header, items: &[InputItem]) -> Vec<u8> {
    let (mut encoder, mut file) = (Encoder::new(header, u64::MAX), Vec::new());
    for item in items {
        match item {
            InputItem::Input(now, input) => _ = encoder.record_input(*now, input),
            InputItem::Ended(now, ending) => encoder.end(*now, *ending),
        }
    }
    encoder.take(&mut file);
    file
}

/// Recomputes the checksums of mutated blocks, so that the reader parses their content.
fn with_checksums(mut file: Vec<u8>) -> Vec<u8> {
    let mut rest = file.get_mut(16..).unwrap_or_default();
    while let Some(([a, b, c, d, checksum @ ..], after)) = rest.split_first_chunk_mut::<8>() {
        let length = after.len().min(u32::from_le_bytes([*a, *b, *c, *d]) as usize);
        let (block, after) = after.split_at_mut(length);
        [*a, *b, *c, *d] = (length as u32).to_le_bytes();
        *checksum = crc32fast::hash(block).to_le_bytes();
        rest = after;
    }
    file
}

#[derive(Serialize, Deserialize)]
enum WorkerStep {
    Scheduler(ToWorker),
    /// The oldest fetch, search or execution ends with an output of this size, or fails.
    End(Option<u32>),
    Reconnect,
    Wait(u8),
}

decoder!(worker_messages, "machines", worker_sessions());

fn worker_messages(bytes: &[u8]) {
    let resources = [("gpu".to_owned(), Amount::whole(1))].into();
    let config = worker::Config { node: node(0), nthreads: 2, fetches_max: 2, fetch_bytes_max: 1 << 20, resources };
    let (mut machine, mut effects, mut now) = (Worker::new(config), WorkerEffects::default(), 0);
    machine.apply(Time(now), WorkerEvent::Base(worker::Event::Registered), &mut effects);
    for step in sequence(bytes) {
        let events = match step {
            WorkerStep::Scheduler(message) => vec![WorkerEvent::FromScheduler(message.into())],
            WorkerStep::End(nbytes) => {
                let nbytes = nbytes.map(u64::from);
                let mut oldest = std::iter::from_fn(|| (!effects.0.is_empty()).then(|| effects.0.remove(0)));
                oldest.find_map(|effect| completion_event(effect, nbytes)).map(WorkerEvent::Base).into_iter().collect()
            }
            WorkerStep::Reconnect => {
                [worker::Event::SchedulerLost, worker::Event::Registered].map(WorkerEvent::Base).into()
            }
            WorkerStep::Wait(units) => {
                now += u64::from(units) * WAIT_US;
                vec![WorkerEvent::Base(worker::Event::Tick)]
            }
        };
        for event in events {
            machine.apply(Time(now), event, &mut effects);
            machine.check_invariants();
        }
    }
}

/// The event that completes this effect.
fn completion_event(effect: WorkerEffect, nbytes: Option<u64>) -> Option<worker::Event> {
    let WorkerEffect::Base(effect) = effect else { return None };
    Some(match effect {
        Effect::Fetch { from, tasks, .. } => {
            worker::Event::Fetched { from, outcome: tasks.into_iter().map(|task| (task, nbytes)).collect() }
        }
        Effect::Seek { task, .. } => worker::Event::Sought { task, nbytes },
        Effect::TakeBack { task, attempt } => worker::Event::TakenBack { task, attempt, execution: None },
        Effect::Execute(worker::Execution { task, attempt, .. }) => {
            let cause = crate::failure::FailureCause::Error { message: String::new(), sources: Vec::new() };
            let failed = Outcome::Failed { name: String::new(), cause };
            let outcome = nbytes.map_or(failed, |nbytes| Outcome::Stored { nbytes, inline: None });
            worker::Event::Executed { task, attempt, run_us: 1_000, outcome }
        }
        _ => return None,
    })
}

fn worker_sessions() -> Vec<Vec<u8>> {
    use WorkerStep::{End, Reconnect, Scheduler, Wait};
    let attempt = Attempt(1);
    let input = |index: &u32| InputAt { task: task(*index), nbytes: 10, attempt, holders: [WorkerId(1)][..].into() };
    let compute = |index, inputs: &[u32]| {
        Scheduler(ToWorker::Compute(Assignment {
            task: task(index),
            attempt,
            kind: KindId(1),
            payload: Bytes::new(),
            inputs: inputs.iter().map(input).collect(),
            priority: Priority::default(),
            inline_result: false,
            may_be_told_late: true,
            timeout_ms: index * 50,
            requirements: None,
            part: None,
        }))
    };
    let peer = Scheduler(ToWorker::Worker { worker: WorkerId(1), node: node(1) });
    let done = || End(Some(10));
    let valid =
        [peer, compute(0, &[]), compute(1, &[2, 3]), compute(4, &[1]), done(), done(), Wait(1), Reconnect, done()];
    sessions(&valid, &generate_values().into_iter().map(Scheduler).collect::<Vec<_>>())
}

/// A step of a machine whose peers have links. Each peer has the number of its node.
#[derive(Serialize, Deserialize)]
enum LinkStep<M> {
    Opens(u8),
    Sends(u8, M),
    Closes(u8),
    NodeDown(u8),
    Logged,
    Wait(u8),
}

/// Seed inputs: two peers send the `first` messages, and then arbitrary ones.
fn link_sessions<M: Serialize + for<'de> Deserialize<'de>>(first: impl IntoIterator<Item = M>) -> Vec<Vec<u8>> {
    use LinkStep::{Closes, Logged, NodeDown, Opens, Sends, Wait};
    let first = first.into_iter().flat_map(|message| [Sends(0, message), Logged]);
    let last = [Wait(30), Logged, Closes(0), Wait(200), NodeDown(0), Logged];
    let valid: Vec<_> = [Opens(0), Opens(1)].into_iter().chain(first).chain(last).collect();
    let arbitrary_steps = (0..2).cycle().zip(generate_values()).map(|(peer, message)| Sends(peer, message));
    sessions(&valid, &arbitrary_steps.collect::<Vec<_>>())
}

decoder!(
    coordination_messages,
    "machines",
    link_sessions::<FromSession>([]).into_iter().chain({
        let request = |(number, ask)| FromSession::Request { number, seen: 0, wait_ms: Some(1_000), ask };
        let changes = generate_values().into_iter().map(coordination::Ask::Change);
        let all_requests =
            changes.chain(generate_values().into_iter().map(coordination::Ask::Read)).chain(generate_values());
        let requests: Vec<_> = (1..).zip(all_requests).map(|ask| LinkStep::Sends(0, request(ask))).collect();
        sessions(&[LinkStep::Opens(0), LinkStep::Logged, LinkStep::Wait(20), LinkStep::Logged], &requests)
    })
);

fn coordination_messages(bytes: &[u8]) {
    use coordination::{Event, LinkId};
    let (mut machine, mut ledger) = (Coordinator::new(Time(0), 0, Default::default()), LedgerState::default());
    let (mut effects, mut now) = (coordination::Effects::default(), 0);
    // A link that was replaced never gives its id to another one.
    let mut links = [LinkId(0); 256];
    for (number, step) in (1..).zip(sequence(bytes)) {
        let event = match step {
            LinkStep::Opens(peer) => {
                links[usize::from(peer)] = LinkId(number);
                Event::Joined { link: LinkId(number), node: node(peer), session: SessionId(peer.into()), is_new: true }
            }
            LinkStep::Sends(peer, message) => Event::Said { link: links[usize::from(peer)], message },
            LinkStep::Closes(peer) => Event::LinkClosed(links[usize::from(peer)]),
            LinkStep::NodeDown(peer) => Event::NodeLeft(node(peer)),
            LinkStep::Logged => {
                let Some(steps) = effects.to_log.take() else { continue };
                ledger.apply(LedgerEntry::Coordinate(Arc::new(steps)));
                Event::Logged
            }
            LinkStep::Wait(units) => {
                now += u64::from(units) * WAIT_US;
                Event::Tick
            }
        };
        machine.handle(Time(now), event, &mut effects);
    }
    assert_eq!(round_trip(&encode(&ledger)), Some(ledger));
}

decoder!(
    directory_messages,
    "machines",
    link_sessions({
        let (name, type_name) = (String::from("a"), String::from("b"));
        let info = NodeInfo { name: name.clone(), can_host: true, types: vec![type_name.clone()] };
        let (placement, restart) = (Placement::Any, Restart::default());
        let spec = ActorSpec { name: name.clone(), id: 1, type_name, args: Bytes::new(), placement, restart };
        let incarnation = directory::Incarnation { term: Term(1), number: 1 };
        [
            FromNode::AnnounceLease { is_valid: false },
            FromNode::Introduce(info),
            FromNode::Names { names: Vec::new(), is_last: true },
            FromNode::RenewLease(directory::Renewal { number: 1, sent_at_us: 0 }),
            FromNode::Ask { ask: 0, question: directory::Ask::Spawn(Arc::new(spec)) },
            FromNode::Started { name: name.clone(), incarnation, outcome: Ok(1) },
            FromNode::Ended { name, incarnation, end: directory::End::Panicked },
        ]
    })
);

fn directory_messages(bytes: &[u8]) {
    use directory::{Event, LinkId};
    let (mut machine, mut effects, mut now) =
        (Directory::new(Term(1), Time(0), [node(0)]), directory::Effects::default(), 0);
    let mut links = [LinkId(0); 256];
    for (number, step) in (1..).zip(sequence(bytes)) {
        let event = match step {
            LinkStep::Opens(peer) => {
                links[usize::from(peer)] = LinkId(number);
                Event::Linked { link: LinkId(number), node: node(peer) }
            }
            LinkStep::Sends(peer, message) => Event::FromNode { link: links[usize::from(peer)], message },
            LinkStep::Closes(peer) => Event::Unlinked { link: links[usize::from(peer)] },
            LinkStep::NodeDown(peer) => Event::NodeDown { node: node(peer) },
            LinkStep::Logged if effects.to_log.is_empty() => continue,
            LinkStep::Logged => Event::Logged(effects.to_log.remove(0)),
            LinkStep::Wait(units) => {
                now += u64::from(units) * WAIT_US;
                Event::Tick
            }
        };
        machine.handle(Time(now), event, &mut effects);
        machine.check();
    }
}

#[derive(Serialize, Deserialize)]
enum RegistryStep {
    Delta(Delta),
    Digest(Digest),
}

decoder!(registry_messages, "machines", {
    let mut peer = Registry::new(node(1), 1);
    let mut valid = Vec::new();
    for index in 0..3 {
        let digest = peer.digest();
        peer.publish(task(index), 10);
        peer.withdraw(task(index.wrapping_sub(1)));
        valid.extend(
            peer.lacking(&if index == 0 { Digest::new() } else { digest }, 10).into_iter().map(RegistryStep::Delta),
        );
    }
    valid.push(RegistryStep::Digest([(node(1), 2)].into()));
    let arbitrary_steps =
        generate_values().into_iter().map(|delta| RegistryStep::Delta(Delta { origin: node(1), ..delta }));
    sessions(&valid, &arbitrary_steps.collect::<Vec<_>>())
});

fn registry_messages(bytes: &[u8]) {
    let mut registry = Registry::new(node(0), 1);
    registry.node_up(node(1));
    registry.publish(task(0), 10);
    for step in sequence(bytes) {
        match step {
            RegistryStep::Delta(delta) => _ = registry.merge(&delta),
            RegistryStep::Digest(digest) => _ = registry.lacking(&digest, 2),
        }
        registry.check_invariants();
        registry.lacking(&Digest::new(), 2);
        registry.data_sets().iter().for_each(|set| _ = set.nbytes());
    }
}

decoder!(ledger_entries, "machines", {
    let steps = generate_values().into_iter().map(|step| LedgerEntry::Coordinate(Arc::new(vec![step])));
    let open = LedgerEntry::Coordinate(Arc::new(vec![coordination::Step::Open(SessionId(0))]));
    sessions(
        &[LedgerEntry::Founded(Term(1)), open, LedgerEntry::JobsBelow(JobId(1))],
        &steps.chain(generate_values()).collect::<Vec<_>>(),
    )
});

fn ledger_entries(bytes: &[u8]) {
    let mut ledger = LedgerState::default();
    sequence(bytes).for_each(|entry| ledger.apply(entry));
    assert_eq!(round_trip(&encode(&ledger)), Some(ledger));
}
