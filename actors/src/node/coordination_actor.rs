//! The actor that drives the coordinator (locks, queues, events). It runs on each node that can lead, and is active
//! only on the leader.
//!
//! If a proposal fails, its steps may or may not be committed later. The actor then disconnects all sessions, which
//! reconnect once the committed state is known.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_core::coordination::{
    Coordination, Coordinator, Effects, Event, FromSession, LinkId, SessionId, Step, ToSession,
};
use starling_core::ids::{NodeId, Term, Time};
use starling_core::protocol::LedgerEntry;
use starling_quorum::ProposeError;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::Link;
use starling_runtime::unix_time;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::actor_host::NodeActor;
use super::leader_term::LeaderTerm;
use super::serving;
use starling_link::background::spawn_on;
use starling_link::{LinkRefusal, Outbox, Welcome, encode_one};

/// The interval between attempts to read the committed state.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The inputs of [`CoordinationActor`].
pub(crate) enum CoordinationInput {
    /// This node became the leader for this term. The ledger has the complete committed state.
    BeginTerm(LeaderTerm),
    EndTerm,
    /// The committed state, recovered after a failed proposal.
    Committed {
        term: Term,
        state: Arc<Coordination>,
    },
    /// The outcome of a proposal.
    Logged {
        term: Term,
        outcome: Result<(), ProposeError>,
    },
    /// A session has opened a link. It gets no answer while there is no coordinator.
    Joined {
        node: NodeId,
        session: SessionId,
        is_new: bool,
        outbox: Outbox<ToSession>,
        welcome: oneshot::Sender<Result<(LinkId, Term), LinkRefusal>>,
    },
    FromSession {
        link: LinkId,
        messages: Vec<FromSession>,
    },
    LinkClosed(LinkId),
    NodeLeft(NodeId),
}

/// Drives the coordinator while this node is the leader.
pub(crate) struct CoordinationActor {
    leader_state: Option<LeadingCoordinator>,
    /// Receives the outcomes of proposed steps.
    inbox: Inbox<CoordinationInput>,
    /// Runs the requests to the quorum.
    runtime: Handle,
    links: HashMap<LinkId, Outbox<ToSession>>,
    /// The number of the last link. No number is used twice.
    next_link: u64,
    effects: Effects,
}

struct LeadingCoordinator {
    /// `None` while the committed state is unknown.
    machine: Option<Coordinator>,
    term: LeaderTerm,
    term_started: Instant,
}

impl LeadingCoordinator {
    fn begin(&mut self, state: &Coordination) {
        self.machine = Some(Coordinator::new(self.now(), unix_time::now_ms(), state.clone()));
    }

    fn now(&self) -> Time {
        Time(self.term_started.elapsed().as_micros() as u64)
    }
}

impl CoordinationActor {
    pub(crate) fn new(inbox: Inbox<CoordinationInput>, runtime: Handle) -> CoordinationActor {
        CoordinationActor {
            leader_state: None,
            inbox,
            runtime,
            links: HashMap::new(),
            next_link: 0,
            effects: Effects::default(),
        }
    }

    fn event(&mut self, event: Event) {
        if let Some(leader_state) = &mut self.leader_state {
            let now = leader_state.now();
            if let Some(machine) = &mut leader_state.machine {
                machine.handle(now, event, &mut self.effects);
                // The next event may produce other steps.
                if let Some(steps) = self.effects.to_log.take() {
                    self.propose(steps);
                }
            }
        }
    }

    fn propose(&self, steps: Vec<Step>) {
        let Some(LeadingCoordinator { term, .. }) = &self.leader_state else { return };
        let (term, inbox) = (term.clone(), self.inbox.clone());
        spawn_on(&self.runtime, async move {
            let outcome = term.quorum.propose(LedgerEntry::Coordinate(Arc::new(steps))).await;
            inbox.push(CoordinationInput::Logged { term: term.id, outcome });
        });
    }

    /// Disconnects all sessions, which then try to reconnect.
    fn disconnect_sessions(&mut self) {
        self.effects.to_sessions.clear();
        self.effects.close.clear();
        let links: Vec<LinkId> = self
            .links
            .drain()
            .map(|(link, outbox)| {
                outbox.close();
                link
            })
            .collect();
        for link in links {
            self.event(Event::LinkClosed(link));
        }
    }

    /// Disconnects all sessions after a failed proposal, and recovers the committed state.
    fn recover_committed_state(&mut self) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.machine = None;
        }
        self.disconnect_sessions();
        let Some(LeadingCoordinator { term, .. }) = &self.leader_state else { return };
        let (LeaderTerm { id: term, raft_term, quorum }, inbox) = (term.clone(), self.inbox.clone());
        spawn_on(&self.runtime, async move {
            // This entry is a barrier: earlier proposals are committed before it, or never.
            let barrier = LedgerEntry::Coordinate(Arc::default());
            while quorum.view().borrow().term == raft_term {
                match quorum.propose(barrier.clone()).await {
                    Ok(()) => {
                        let state = Arc::clone(&quorum.ledger().coordination);
                        return inbox.push(CoordinationInput::Committed { term, state });
                    }
                    Err(ProposeError::Closed) => return,
                    Err(error) => tracing::debug!(%error, "the committed state is not known yet"),
                }
                sleep(RETRY_INTERVAL).await;
            }
        });
    }

    fn is_in_term(&self, term: Term) -> bool {
        self.leader_state.as_ref().is_some_and(|leader_state| leader_state.term.id == term)
    }
}

impl NodeActor for CoordinationActor {
    type Input = CoordinationInput;
    const TICK: Option<Duration> = Some(Duration::from_millis(50));

    fn needs_ticks(&self) -> bool {
        self.leader_state.is_some()
    }

    fn tick(&mut self) {
        if self.has_leader_lease() {
            self.event(Event::Tick);
        }
    }

    fn input(&mut self, input: CoordinationInput) {
        match input {
            CoordinationInput::BeginTerm(term) => {
                self.leader_state = None;
                self.disconnect_sessions();
                let state = Arc::clone(&term.quorum.ledger().coordination);
                let mut leader_state = LeadingCoordinator { machine: None, term, term_started: Instant::now() };
                leader_state.begin(&state);
                self.leader_state = Some(leader_state);
            }
            CoordinationInput::EndTerm => {
                self.leader_state = None;
                self.disconnect_sessions();
            }
            CoordinationInput::Committed { term, state } => {
                if self.is_in_term(term)
                    && let Some(leader_state) = &mut self.leader_state
                {
                    leader_state.begin(&state);
                }
            }
            CoordinationInput::Logged { term, outcome } if self.is_in_term(term) => match outcome {
                Ok(()) => self.event(Event::Logged),
                Err(error) => {
                    tracing::warn!(%error, "could not commit coordination updates: all sessions are paused");
                    self.recover_committed_state();
                }
            },
            CoordinationInput::Logged { .. } => {}
            CoordinationInput::Joined { node, session, is_new, outbox, welcome } => {
                let Some(LeadingCoordinator { machine, term, .. }) = &self.leader_state else { return };
                if machine.is_none() {
                    // If an operator can fix the delay, report the reason to the session.
                    let problem = term.quorum.view().borrow().problem.clone();
                    return drop(problem.map(|problem| welcome.send(Err(LinkRefusal::KeepsNothing(problem)))));
                }
                self.next_link += 1;
                let link = LinkId(self.next_link);
                // An error means that the session has gone, and its link with it.
                if welcome.send(Ok((link, term.id))).is_ok() {
                    self.links.insert(link, outbox);
                    self.event(Event::Joined { link, node, session, is_new });
                }
            }
            CoordinationInput::FromSession { link, messages } => {
                for message in messages {
                    self.event(Event::Said { link, message });
                }
            }
            CoordinationInput::LinkClosed(link) => {
                self.links.remove(&link);
                self.event(Event::LinkClosed(link));
            }
            CoordinationInput::NodeLeft(node) => self.event(Event::NodeLeft(node)),
        }
    }

    fn perform(&mut self) {
        while !self.effects.to_sessions.is_empty() || !self.effects.close.is_empty() {
            if !self.has_leader_lease() {
                // If this node remains the leader, the sessions reconnect.
                return self.disconnect_sessions();
            }
            self.send_messages();
        }
    }
}

impl CoordinationActor {
    /// True if this node's leader lease is still valid.
    fn has_leader_lease(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|leader_state| leader_state.term.has_leader_lease())
    }

    /// Sends the state machine's messages, and then closes the links that it asked to close.
    fn send_messages(&mut self) {
        for (link, message) in std::mem::take(&mut self.effects.to_sessions) {
            let is_last = matches!(message, ToSession::NotOpened(_));
            let Some(outbox) = self.links.get(&link) else { continue };
            let is_sent = outbox.send([message]).is_ok();
            if is_last {
                // The session closes the link itself, once it has read this message.
                self.links.remove(&link);
            } else if !is_sent {
                self.effects.close.push(link);
            }
        }
        for link in std::mem::take(&mut self.effects.close) {
            if let Some(outbox) = self.links.remove(&link) {
                outbox.close();
                self.event(Event::LinkClosed(link));
            }
        }
    }
}

/// Serves a session's link until it is closed.
pub(crate) async fn serve(link: Link, session: SessionId, is_new: bool, inbox: Inbox<CoordinationInput>) {
    let outbox = Outbox::new();
    let (welcome, welcome_rx) = oneshot::channel();
    let joined = CoordinationInput::Joined { node: link.peer, session, is_new, outbox: outbox.clone(), welcome };
    inbox.extend_when_free([joined]).await;
    let (id, term) = match welcome_rx.await.unwrap_or(Err(LinkRefusal::NotScheduler { leader: None })) {
        Ok(accepted) => accepted,
        Err(refusal) => {
            if let Ok(frame) = encode_one(&Welcome::Refused(refusal)) {
                // An error means that the peer has gone.
                let _ = link.tx.send(frame).await;
            }
            return;
        }
    };
    let input = |messages| CoordinationInput::FromSession { link: id, messages };
    serving::serve(link, term, Welcome::Session { term }, &outbox, &inbox, |_| false, input).await;
    outbox.close();
    inbox.push(CoordinationInput::LinkClosed(id));
}
