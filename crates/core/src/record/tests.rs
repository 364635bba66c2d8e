//! Tests of encoding, reading and replaying scheduler records.

use std::num::NonZeroU32;

use proptest::collection::vec;
use proptest::prelude::*;

use super::replay::Replay;
use super::*;
use crate::failure::{FailureCause, TaskFailure};
use crate::label::Label;
use crate::protocol::{ClientReply, Outputs, WorkerOrder};
use crate::scheduler::TaskState;
use crate::spec::PartOf;
use crate::wire::{ResultAt, ToClient, ToWorker, WorkerInfo, WorkerStatus};

/// The content of all arguments and results in these tests. No record may contain it.
const DATA: &[u8] = b"somebody's data";

fn kinds() -> Vec<KindInfo> {
    let kind = |kind, name: &str| KindInfo { kind: KindId(kind), name: name.into(), signature: "fn()".into() };
    vec![kind(1 << 60, "work"), kind(2 << 60, "other")]
}

fn header() -> Header {
    let config = Config { kinds: kinds(), allowed_failures: 1, tasks_max: 60, ..Config::default() };
    Header { config, term: Term(3), first_job: JobId(u32::MAX), has_ledger: false, started_unix_ms: 1_700_000_000_000 }
}

fn data(length: usize) -> Bytes {
    DATA.iter().copied().cycle().take(length).collect()
}

/// A scheduler with the events that it received and their effects.
#[derive(Debug)]
struct History {
    scheduler: Scheduler,
    now: Time,
    events: Vec<(Time, Input)>,
    effects: Vec<Outputs>,
    /// The assignments that have not ended.
    in_flight: Vec<(WorkerId, TaskId, Attempt)>,
    submitted: u32,
}

impl History {
    fn start() -> History {
        History::start_with(header().config)
    }

    fn start_with(config: Config) -> History {
        let mut history = History {
            scheduler: Header { config, ..header() }.scheduler(),
            now: Time(10),
            events: Vec::new(),
            effects: Vec::new(),
            in_flight: Vec::new(),
            submitted: 0,
        };
        history.event(Input::ClientJoined { client: ClientId(0) });
        history.client(FromClient::OpenJob { name: "job".into(), token: 0 });
        history.join(0);
        history
    }

    fn event(&mut self, event: Input) {
        let mut effects = Outputs::default();
        self.events.push((self.now, event.clone()));
        self.scheduler.apply(self.now, event, &mut effects);
        for (worker, message) in &effects.to_workers {
            if let WorkerOrder::Base(ToWorker::Compute(assignment)) = message {
                self.in_flight.push((*worker, assignment.task, assignment.attempt));
            }
        }
        self.effects.push(effects);
    }

    fn client(&mut self, message: FromClient) {
        self.event(Input::FromClient { client: ClientId(0), message: message.into() });
    }

    fn join(&mut self, worker: u32) {
        let info = WorkerInfo { name: format!("w{worker}"), nthreads: 2, ..WorkerInfo::default() };
        self.event(Input::WorkerJoined { worker: WorkerId(worker), info, protocol: PROTOCOL_VERSION });
    }

    fn submit(&mut self, count: u32, choice: u8) {
        let tasks = (self.submitted..self.submitted + count).map(|index| TaskSpec {
            task: task(index),
            kind: kinds()[usize::from(choice % 2)].kind,
            payload: data(usize::from(choice)),
            inputs: (1..=u32::from(choice % 4)).filter_map(|back| index.checked_sub(back)).collect(),
            options: TaskOptions {
                wanted: !choice.is_multiple_of(5),
                retries: u16::from(choice % 3),
                part: NonZeroU32::new(u32::from(choice % 4)).map(|of| PartOf { index: of.get() - 1, of, from: 0 }),
                ..TaskOptions::default()
            },
        });
        let tasks = tasks.collect();
        self.submitted += count;
        self.client(FromClient::Submit { job: JobId(u32::MAX), token: 7, kinds: kinds(), tasks });
    }

    fn finish(&mut self, choice: u8) {
        let Some((worker, task, attempt)) = self.pick(choice) else { return };
        let inline = match choice % 5 {
            0 => None,
            1 => Some(Bytes::new()),
            2 => Some(data(INLINE_RESULT_BYTES_MAX)),
            3 => Some(data(INLINE_RESULT_BYTES_MAX + 1)),
            _ => Some(data(40)),
        };
        let (nbytes, run_us) = (u64::from(choice) * 100, u64::from(choice) * 1000);
        let message = FromWorker::Finished { task, attempt, nbytes, run_us, inline };
        self.event(Input::FromWorker { worker, message: message.into() });
    }

    fn fail(&mut self, choice: u8) {
        let Some((worker, task, attempt)) = self.pick(choice) else { return };
        let cause = FailureCause::Error { message: "it broke".into(), sources: vec![] };
        let failure = TaskFailure { task, name: "work".into(), node: None, cause };
        self.event(Input::FromWorker { worker, message: FromWorker::Failed { task, attempt, failure }.into() });
    }

    fn pick(&mut self, choice: u8) -> Option<(WorkerId, TaskId, Attempt)> {
        let count = self.in_flight.len();
        (count > 0).then(|| self.in_flight.swap_remove(usize::from(choice) % count))
    }

    fn choose(&mut self, (action, choice): (u8, u8)) {
        self.now.0 += u64::from(choice) * u64::from(choice);
        let chosen_task = task(u32::from(choice) % self.submitted.max(1));
        let client = ClientId(u32::from(choice % 2));
        match action % 13 {
            0 | 1 => self.submit(u32::from(choice % 7), choice),
            2..=5 => self.finish(choice),
            6 => self.fail(choice),
            7 => self.client(FromClient::Release { tasks: vec![chosen_task, task(chosen_task.index + 1), task(1)] }),
            8 => self.event(Input::WorkerLost { worker: WorkerId(u32::from(choice % 3)), blames_tasks: true }),
            9 => self.join(u32::from(choice % 3)),
            10 => self.send_worker_message(chosen_task, choice),
            11 => self.send_client_message(chosen_task, choice),
            _ if choice % 3 == 0 => self.event(Input::ClientLost { client }),
            _ => self.event(Input::Tick),
        }
    }
}

impl History {
    /// Sends one of the rarer messages of a worker, mostly about one of its assignments.
    fn send_worker_message(&mut self, task: TaskId, choice: u8) {
        let (worker, attempt) =
            self.scheduler.processing_on(task).unwrap_or((WorkerId(u32::from(choice % 2)), Attempt(1)));
        let message = match choice % 10 {
            0 => FromWorker::Replica { task, attempt, frees_heard: 0 },
            1 => FromWorker::Status(WorkerStatus { paused: choice.is_multiple_of(2), ..WorkerStatus::default() }),
            2 => FromWorker::InputsMissing { task, attempt, missing: vec![] },
            3 => FromWorker::StealAnswer { task, attempt, given: true },
            4 => FromWorker::StealAnswer { task, attempt, given: false },
            5 => FromWorker::Suspended { task, attempt },
            6 => FromWorker::Resumed { task, attempt },
            7 => FromWorker::NotAcquired { task },
            8 => FromWorker::Stopping { slots: u32::from(choice % 2) },
            _ => FromWorker::Leaving,
        };
        self.event(Input::FromWorker { worker, message: message.into() });
    }

    fn send_client_message(&mut self, task: TaskId, choice: u8) {
        let (token, tasks) = (u64::from(choice), vec![task]);
        self.client(match choice % 8 {
            0 => FromClient::Cancel { tasks },
            1 => FromClient::CancelJob { job: task.job },
            2 => FromClient::Explain { token, task },
            3 => FromClient::Replicate { token, tasks, copies: 2 },
            4 => FromClient::Rebalance { token },
            5 => FromClient::Retire { token, workers: vec![WorkerId(u32::from(choice % 3))] },
            6 => FromClient::WhoHas { token, tasks },
            _ => FromClient::Scattered { job: task.job, values: vec![(self.submitted, token, vec![WorkerId(0)])] },
        });
        self.submitted += u32::from(choice % 8 == 7);
    }
}

fn task(index: u32) -> TaskId {
    TaskId::new(JobId(u32::MAX), index)
}

fn history() -> impl Strategy<Value = History> {
    vec(any::<(u8, u8)>(), 0..80).prop_map(|choices| {
        let mut history = History::start();
        choices.into_iter().for_each(|choice| history.choose(choice));
        history
    })
}

/// Encodes the events, with a block for every `events_per_block` of them.
fn encode_events(events: &[(Time, Input)], events_per_block: usize) -> Vec<u8> {
    let mut encoder = Encoder::new(&header(), u64::MAX);
    let (mut recording, mut block) = (Vec::new(), Vec::new());
    for events in events.chunks(events_per_block) {
        for (now, event) in events {
            assert_eq!(encoder.record_input(*now, event), None);
        }
        encoder.take(&mut block);
        recording.append(&mut block);
    }
    encoder.end(Time(u64::MAX), Ending::Stopped);
    encoder.take(&mut block);
    recording.append(&mut block);
    recording
}

/// All items that can be read, and the error that ended the reading, if there was one.
fn read(recording: &[u8]) -> (Vec<InputItem>, Option<ReadError>) {
    let mut reader = match Reader::open(recording) {
        Ok(reader) => reader,
        Err(error) => return (Vec::new(), Some(error)),
    };
    let mut items = Vec::new();
    while let Some(item) = reader.next_input() {
        match item {
            Ok(item) => items.push(item),
            Err(error) => return (items, Some(error)),
        }
    }
    (items, None)
}

/// The event without the bytes that a record leaves out.
fn strip_payloads(event: &Input) -> Input {
    let mut event = event.clone();
    match &mut event {
        Input::FromClient { message: ClientMessage::Base(FromClient::Submit { tasks, .. }), .. } => {
            tasks.iter_mut().for_each(|spec| spec.payload.clear());
        }
        Input::FromWorker { message: WorkerMessage::Base(FromWorker::Finished { inline, .. }), .. } => {
            *inline = inline.take().filter(|bytes| bytes.len() <= INLINE_RESULT_BYTES_MAX).map(|_| Bytes::new());
        }
        _ => {}
    }
    event
}

/// The effects without the bytes that the scheduler only passes on.
fn without_data(mut effects: Outputs) -> Outputs {
    for (_, message) in &mut effects.to_workers {
        if let WorkerOrder::Base(ToWorker::Compute(assignment)) = message {
            assignment.payload.clear();
        }
    }
    for (_, message) in &mut effects.to_clients {
        if let ClientReply::Base(ToClient::Finished { result: ResultAt::Inline(bytes), .. }) = message {
            bytes.clear();
        }
    }
    effects
}

fn contains_bytes(recording: &[u8], bytes: &[u8]) -> bool {
    recording.windows(bytes.len()).any(|window| window == bytes)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn replay_has_the_same_effects_without_user_data(
        history in history(),
        events_per_block in 1..20_usize,
    ) {
        let recording = encode_events(&history.events, events_per_block);
        prop_assert!(!contains_bytes(&recording, DATA));
        let (mut items, error) = read(&recording);
        prop_assert!(error.is_none(), "{error:?}");
        prop_assert_eq!(items.pop(), Some(InputItem::Ended(Time(u64::MAX), Ending::Stopped)));
        prop_assert_eq!(items.len(), history.events.len());

        let mut replay = Replay::new(Reader::open(recording.as_slice()).unwrap().header());
        for ((item, (now, event)), effects) in items.into_iter().zip(history.events).zip(history.effects) {
            prop_assert_eq!(&item, &InputItem::Input(now, strip_payloads(&event)));
            let InputItem::Input(now, event) = item else { unreachable!() };
            replay.step_input(now, event);
            prop_assert_eq!(without_data(replay.outputs().clone()), without_data(effects));
        }
        prop_assert_eq!(replay.scheduler().counts(), history.scheduler.counts());
        prop_assert_eq!(replay.scheduler().workers(), history.scheduler.workers());
        prop_assert_eq!(replay.scheduler().jobs(), history.scheduler.jobs());
    }

    #[test]
    fn truncated_recording_yields_its_prefix(
        history in history(),
        events_per_block in 1..5_usize,
        cut in any::<prop::sample::Index>(),
    ) {
        let recording = encode_events(&history.events, events_per_block);
        let (all_items, _) = read(&recording);
        let cut = cut.index(recording.len());
        let (items, error) = read(&recording[..cut]);
        prop_assert!(all_items.starts_with(&items));
        prop_assert!(items.len() < all_items.len());
        match error {
            Some(ReadError::NotARecording) => prop_assert!(cut < MAGIC.len()),
            Some(ReadError::Cut { at }) => prop_assert!(at <= cut as u64, "cut at {cut}, said {at}"),
            Some(error) => prop_assert!(false, "{error:?}"),
            // The cut lies between two blocks.
            None => prop_assert!(items.len().is_multiple_of(events_per_block) || items.len() + 1 == all_items.len()),
        }
    }

    #[test]
    fn corrupt_recording_is_read_up_to_the_bad_block(
        history in history(),
        at in any::<prop::sample::Index>(),
        flip in 1..=u8::MAX,
    ) {
        let recording = encode_events(&history.events, 3);
        let (all_items, _) = read(&recording);
        let mut damaged = recording.clone();
        let at = at.index(recording.len());
        damaged[at] ^= flip;
        // No checksum covers the protocol's number, so this would be a valid recording of that release.
        let protocol = u32::from_le_bytes(damaged[12..16].try_into().unwrap());
        prop_assume!(!RELEASED_PROTOCOLS.contains(&protocol));
        let (items, error) = read(&damaged);
        prop_assert!(error.is_some(), "the corruption of byte {at} was not detected");
        prop_assert!(all_items.starts_with(&items));
        let start = encode_events(&[], 1);
        if at >= start.len() {
            prop_assert!(read(&recording[..at]).0.len() == items.len());
        }
    }

    #[test]
    fn arbitrary_bytes_are_read_or_rejected(bytes in vec(any::<u8>(), 0..300), has_header in any::<bool>()) {
        let (items, error) = read(&bytes);
        prop_assert!(items.is_empty() && error.is_some());

        // The header and the checksum are valid, so that the entries themselves are decoded.
        let mut recording = encode_events(&[], 1);
        if !has_header {
            recording.truncate(16);
        }
        recording.truncate(recording.len() - if has_header { ending_block().len() } else { 0 });
        recording.extend_from_slice(&block(&bytes));
        if let Ok(reader) = Reader::open(recording.as_slice()) {
            let mut replay = Replay::new(reader.header());
            for item in read(&recording).0 {
                if let InputItem::Input(now, event) = item {
                    replay.step_input(now, event);
                }
            }
        }
    }
}

fn block(records: &[u8]) -> Vec<u8> {
    let mut block = (records.len() as u32).to_le_bytes().to_vec();
    block.extend_from_slice(&crc32fast::hash(records).to_le_bytes());
    block.extend_from_slice(records);
    block
}

fn ending_block() -> Vec<u8> {
    let mut records = Vec::new();
    append(&mut records, &(u64::MAX, RecordEntry::Ended(Ending::Stopped)));
    block(&records)
}

#[test]
fn missing_block_is_truncation_and_oversized_block_is_corruption() {
    let mut recording = encode_events(&[], 1);
    let block_start = recording.len() - ending_block().len();
    recording.truncate(block_start);
    for (length, is_cut) in [(BLOCK_BYTES_MAX as u32, true), (BLOCK_BYTES_MAX as u32 + 1, false), (0, false)] {
        let mut hostile = recording.clone();
        hostile.extend_from_slice(&length.to_le_bytes());
        hostile.extend_from_slice(&[0; 20]);
        match read(&hostile) {
            (items, Some(ReadError::Cut { at })) => assert!(is_cut && items.is_empty() && at == block_start as u64),
            (items, Some(ReadError::Damaged { at, .. })) => {
                assert!(!is_cut && items.is_empty() && at == block_start as u64)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn version_mismatch_names_the_version() {
    let mut recording = encode_events(&[], 1);
    recording[8] += 1;
    let (_, Some(error)) = read(&recording) else { panic!("no error") };
    let text = error.to_string();
    assert!(text.contains("format 3") && text.contains("with a node of the version that wrote it"), "{text}");
}

#[test]
fn earlier_protocols_are_read_and_later_ones_rejected() {
    for protocol in 5..=PROTOCOL_VERSION + 1 {
        let is_read = matches!(protocol, 6 | 7 | 10..=PROTOCOL_VERSION);
        let mut recording = encode_events(&[], 1);
        recording[12..16].copy_from_slice(&protocol.to_le_bytes());
        match read(&recording).1 {
            None => assert!(is_read, "protocol {protocol} is read"),
            Some(error) => assert!(!is_read && error.to_string().contains(&format!("protocol {protocol}")), "{error}"),
        }
    }
}

#[test]
fn earlier_protocol_is_the_first_event() {
    let mut recording = encode_events(&[], 1);
    recording[12..16].copy_from_slice(&6_u32.to_le_bytes());
    assert_eq!(read(&recording).0.first(), Some(&InputItem::Input(Time(0), Input::OfProtocol(6))));
}

#[test]
fn an_event_of_protocol_10_is_read_and_its_entry_keeps_its_position() {
    let mut recording = encode_events(&[], 1);
    recording.truncate(recording.len() - ending_block().len());
    // Each record has the elapsed time, the positions of the entry and of its event, and the worker.
    recording.extend(block(&[7, 1, 2, 4]));
    let lost = Input::WorkerLost { worker: WorkerId(4), blames_tasks: true };
    assert_eq!(read(&recording).0, [InputItem::Input(Time(7), lost.clone())]);

    let mut written = Vec::new();
    append(&mut written, &RecordEntry::Input(Cow::Owned(lost)));
    assert_eq!(written, [5, 2, 4, 1]);
}

#[test]
fn size_limit_ends_the_recording_with_its_reason() {
    let mut history = History::start();
    history.submit(50, 6);
    while !history.in_flight.is_empty() {
        history.finish(4);
    }
    let unlimited = encode_events(&history.events, usize::MAX).len() as u64;
    let start = encode_events(&[], 1).len() as u64;
    for limit in [ENDING_BYTES_MAX, 200, 500, unlimited - start] {
        let mut encoder = Encoder::new(&header(), limit);
        let endings: Vec<Ending> =
            history.events.iter().filter_map(|(now, event)| encoder.record_input(*now, event)).collect();
        assert_eq!(endings, [Ending::LimitReached]);
        assert!(encoder.has_ended());
        encoder.end(Time(0), Ending::Stopped);
        let mut recording = Vec::new();
        encoder.take(&mut recording);
        assert!(recording.len() as u64 <= start + limit);
        let (items, error) = read(&recording);
        assert!(error.is_none());
        let (Some(InputItem::Ended(_, Ending::LimitReached)), events) = (items.last(), &items[..items.len() - 1])
        else {
            panic!("{items:?}")
        };
        assert!(events.len() < history.events.len());
        assert!(read(&encode_events(&history.events, 1)).0.starts_with(events));
        // Taken bytes count towards the limit, and nothing is appended after the end.
        encoder.take(&mut recording);
        assert!(recording.is_empty());
    }
}

#[test]
fn an_event_that_is_too_large_ends_the_recording() {
    let mut encoder = Encoder::new(&header(), u64::MAX);
    let name = "x".repeat(BLOCK_BYTES_MAX);
    let large = Input::FromClient { client: ClientId(0), message: FromClient::OpenJob { name, token: 0 }.into() };
    assert_eq!(encoder.record_input(Time(1), &Input::Tick), None);
    assert_eq!(encoder.record_input(Time(2), &large), Some(Ending::TooLarge));
    assert_eq!(encoder.record_input(Time(3), &Input::Tick), None);
    let mut recording = Vec::new();
    encoder.take(&mut recording);
    let (items, error) = read(&recording);
    assert!(error.is_none());
    assert_eq!(items, [InputItem::Input(Time(1), Input::Tick), InputItem::Ended(Time(2), Ending::TooLarge)]);
}

#[test]
fn a_task_takes_few_bytes() {
    const TASKS: u32 = 2000;
    let mut history = History::start_with(Config { tasks_max: 0, ..header().config });
    // Each task has the one before it as its input.
    history.submit(TASKS, 1);
    while !history.in_flight.is_empty() {
        history.now.0 += 100;
        history.finish(4);
        let done = history.events.len() as u32;
        history.client(FromClient::Release { tasks: vec![task(done / 2)] });
    }
    assert!(history.events.len() as u32 > 2 * TASKS);
    let bytes = encode_events(&history.events, usize::MAX).len();
    assert!(bytes < 40 * TASKS as usize, "{} bytes a task", bytes / TASKS as usize);
}

#[test]
fn story_lists_every_transition_with_worker_and_attempt() {
    let mut history = History::start();
    let at = |history: &mut History, now| history.now = Time(now);
    at(&mut history, 1_000_000);
    history.submit(1, 1);
    at(&mut history, 1_500_000);
    history.event(Input::WorkerLost { worker: WorkerId(0), blames_tasks: true });
    history.in_flight.clear();
    at(&mut history, 1_600_000);
    history.join(1);
    at(&mut history, 1_700_000);
    history.fail(0);
    at(&mut history, 2_345_678);
    history.fail(0);
    at(&mut history, 2_400_000);
    history.submit(1, 4);
    at(&mut history, 2_500_000);
    history.finish(4);
    at(&mut history, 3_000_000);
    history.client(FromClient::Release { tasks: vec![task(0)] });

    let recording = encode_events(&history.events, 4);
    let reader = Reader::open(recording.as_slice()).unwrap();
    let mut replay = Replay::new(reader.header()).watching(task(0));
    let mut story = Vec::new();
    for item in read(&recording).0 {
        if let InputItem::Input(now, event) = item {
            story.extend(replay.step_input(now, event).map(|moment| moment.to_string()));
        }
    }
    assert_eq!(replay.kind_name(), "other");
    let expected = "     1.000000 s  client 0 submitted 1 task of job 4294967295
                -> processing on w0 (worker 0), attempt 1
                   w0 (worker 0) is assigned attempt 1
     1.500000 s  w0 (worker 0) was lost
                -> no-worker
     1.600000 s  w1 (worker 1) joined
                -> processing on w1 (worker 1), attempt 2
                   w1 (worker 1) is assigned attempt 2
     1.700000 s  w1 (worker 1) says: 4294967295.0 failed: it broke, attempt 2
                -> processing on w1 (worker 1), attempt 3
                   w1 (worker 1) is assigned attempt 3
     2.345678 s  w1 (worker 1) says: 4294967295.0 failed: it broke, attempt 3
                -> erred
                   client 0 is notified that it has failed: task work (4294967295.0) on node 000000000000 failed: it broke
     3.000000 s  client 0 released 1 result
                -> forgotten";
    assert_eq!(story.join("\n"), expected);

    let summary = replay.summary().clone();
    assert_eq!((summary.events, summary.last), (history.events.len() as u64, Time(3_000_000)));
    assert_eq!((summary.clients, summary.attempts, summary.results_lost), ((1, 0), (4, 1, 2), 0));
    let (lost, other) = (&summary.workers[&WorkerId(0)], &summary.workers[&WorkerId(1)]);
    assert_eq!((lost.joined, lost.lost), (Time(10), Some(Time(1_500_000))));
    assert_eq!((other.joined, other.lost, other.finished, other.run_us), (Time(1_600_000), None, 1, 4000));
    assert_eq!(summary.jobs[&JobId(u32::MAX)].tasks, 2);
    assert_eq!(summary.failures.len(), 1);
    assert_eq!(summary.failures[&task(0)].1, 1);
    assert_eq!((replay.forgotten(), replay.scheduler().counts().get(TaskState::Memory)), (1, 1));
}

#[test]
fn story_includes_events_that_change_nothing() {
    let mut history = History::start();
    history.submit(1, 1);
    let stale = FromWorker::Finished { task: task(0), attempt: Attempt(9), nbytes: 1, run_us: 1, inline: None };
    history.event(Input::FromWorker { worker: WorkerId(0), message: stale.into() });
    history.event(Input::Tick);
    let mut replay = Replay::new(&header()).watching(task(0));
    let moments: Vec<_> =
        history.events.iter().filter_map(|(now, event)| replay.step_input(*now, event.clone())).collect();
    assert_eq!(moments.len(), 2, "{moments:?}");
    assert!(moments[0].is_change && !moments[1].is_change);
    assert!(moments[1].to_string().contains("still processing"), "{}", moments[1]);
    assert_eq!(replay.summary().attempts, (1, 0, 0));
}

#[test]
fn a_replay_names_the_label_of_its_task() {
    let label = Label { function: kinds()[0].kind, text: "load".into() };
    let mut history = History::start();
    history.client(FromClient::Labels { labels: vec![label.clone()] });
    let (payload, inputs, options) = (Bytes::new(), SmallVec::new(), TaskOptions::default());
    let tasks = vec![TaskSpec { task: task(0), kind: label.kind(), payload, inputs, options }];
    history.client(FromClient::Submit { job: JobId(u32::MAX), token: 7, kinds: vec![], tasks });
    let mut replay = Replay::new(&header()).watching(task(0));
    for item in read(&encode_events(&history.events, 3)).0 {
        if let InputItem::Input(now, event) = item {
            replay.step_input(now, event);
        }
    }
    assert_eq!(replay.kind_name(), "load");
}

#[test]
fn messages_that_only_an_envelope_has_are_replayed() {
    let (client, job) = (ClientId(0), header().first_job);
    let (task, options) = (TaskId::new(job, 0), TaskOptions::default());
    let tasks = vec![TaskSpec { task, kind: kinds()[0].kind, payload: data(20), inputs: SmallVec::new(), options }];
    let from_client = |message| Input::FromClient { client, message };
    let mut encoder = Encoder::new(&header(), u64::MAX);
    for input in [
        Input::ClientJoined { client },
        from_client(FromClient::OpenJob { name: "job".into(), token: 0 }.into()),
        from_client(FromClient::Submit { job, token: 1, kinds: Vec::new(), tasks }.into()),
        from_client(ClientMessage::FireAndForget { tasks: vec![task] }),
        Input::ClientLost { client },
    ] {
        assert_eq!(encoder.record_input(Time(1), &input), None);
    }
    let mut bytes = Vec::new();
    encoder.take(&mut bytes);
    assert!(!bytes.windows(DATA.len()).any(|window| window == DATA));
    let (mut reader, mut replay) = (Reader::open(&bytes[..]).unwrap(), Replay::new(&header()));
    while let Some(InputItem::Input(now, input)) = reader.next_input().transpose().unwrap() {
        replay.step_input(now, input);
    }
    assert_eq!((replay.summary().events, replay.scheduler().state(task)), (5, TaskState::NoWorker));
}
