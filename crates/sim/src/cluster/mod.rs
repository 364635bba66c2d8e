//! A deterministic single-threaded cluster: the real state machines in a simulated environment, driven by one seed.
//!
//! This file holds the state and the phases of a run. The submodules add methods to [`SimCluster`]:
//!
//! - `event`: the event types; `event_loop`: time, ticks and dispatch.
//! - `links`: message ordering, delay and duplication.
//! - `scheduler_input`, `scheduler_output`: the messages to and from the scheduler.
//! - `nodes`: stores and threads; `nested`: tasks that wait for nested tasks; `gossip`: the nodes' registries.
//! - `clients`: the clients' messages and fetches; `sharing`: their weights, and cancellations of others' jobs.

mod clients;
mod event;
mod event_loop;
mod gossip;
mod links;
mod nested;
mod nodes;
mod scheduler_input;
mod scheduler_output;
mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_core::ids::{ClientId, NodeId, TaskId, Term, WorkerId};
use starling_core::scheduler;
use starling_core::scheduler::Scheduler;

pub(crate) use self::event::SimEvent;
pub(crate) use self::links::{SimLink, decode, encode};
use self::nested::WaitingParent;
use self::sharing::CancelRequests;
use crate::check::durability::DurabilityCheck;
use crate::check::leaks;
use crate::check::read_consistency::ReadConsistencyCheck;
use crate::check::retirement::RetirementCheck;
use crate::check::term_fencing::TermFencingCheck;
use crate::client::SimClient;
use crate::clock::Clock;
use crate::deposed::DeposedScheduler;
use crate::failover::SimQuorum;
use crate::node::SimNode;
use crate::persisted::PersistenceVerifier;
use crate::plan::SimPlan;
pub use crate::report::SimReport;
use crate::rng::Rng;
use crate::work;

/// A simulated duration, in microseconds, that exceeds every timeout of the state machines.
pub(crate) const ALL_TIMEOUTS_US: u64 = 60_000_000;

/// The simulated cluster.
#[derive(Debug)]
pub struct SimCluster {
    pub(crate) plan: Arc<SimPlan>,
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    sequence: u64,
    /// The future events, by time and sequence number.
    event_queue: BTreeMap<(u64, u64), SimEvent>,
    /// The number of future events that are not ticks.
    pending_events: u64,
    /// The arrival time of the last message of each link.
    pub(crate) links: BTreeMap<SimLink, u64>,
    pub(crate) scheduler: Scheduler,
    pub(crate) quorum: SimQuorum,
    /// The clock of the scheduler.
    pub(crate) clock: Clock,
    /// The scheduler of the previous term, which keeps running as a stale leader.
    pub(crate) deposed: Option<DeposedScheduler>,
    /// The term of the current scheduler; 0 is the first.
    pub(crate) term: u32,
    /// True from a fail-over until the new scheduler stops waiting for nodes and clients.
    pub(crate) is_recovering: bool,
    pub(crate) nodes: Vec<SimNode>,
    /// The node of each worker id, until the scheduler notices the loss of that worker.
    pub(crate) workers: BTreeMap<WorkerId, usize>,
    /// The protocol of each worker's link.
    worker_protocols: BTreeMap<WorkerId, u32>,
    next_worker_id: u32,
    pub(crate) clients: BTreeMap<ClientId, SimClient>,
    pub(crate) next_client_id: u32,
    pub(crate) waiting_parents: Vec<WaitingParent>,
    /// Clients that have left, with the results that they asked to keep.
    pub(crate) departed_clients: Vec<SimClient>,
    /// The client that checks persisted results at the end of a run.
    pub(crate) verifier: Option<PersistenceVerifier>,
    /// The number of executions of each task.
    pub(crate) runs: BTreeMap<TaskId, u8>,
    /// Scattered values that are in stores but not yet reported to the scheduler.
    pub(crate) orphans: BTreeSet<TaskId>,
    cancel_requests: CancelRequests,
    /// The tasks of which a worker has reported a failure.
    failed: BTreeSet<TaskId>,
    pub(crate) retirement: RetirementCheck,
    pub(crate) durability: DurabilityCheck,
    pub(crate) read_consistency: ReadConsistencyCheck,
    pub(crate) term_fencing: TermFencingCheck,
    pub(crate) is_healed: bool,
    pub(crate) report: SimReport,
    /// Receives a line about every event.
    tracer: Option<fn(&str)>,
}

impl SimCluster {
    /// The cluster of a seed, before the first event.
    pub fn new(seed: u64) -> SimCluster {
        let mut rng = Rng::new(seed);
        let plan = Arc::new(SimPlan::new(&mut rng));
        let nodes = (0..plan.nodes).map(|number| SimNode::new(number as u8, &plan, &mut rng)).collect();
        let mut cluster = SimCluster {
            scheduler: new_scheduler(&plan, 0).recovering(),
            quorum: SimQuorum::new(),
            clock: Clock::default(),
            plan,
            rng,
            now: 0,
            sequence: 0,
            event_queue: BTreeMap::new(),
            pending_events: 0,
            links: BTreeMap::new(),
            deposed: None,
            term: 0,
            is_recovering: false,
            nodes,
            workers: BTreeMap::new(),
            worker_protocols: BTreeMap::new(),
            next_worker_id: 0,
            clients: BTreeMap::new(),
            next_client_id: 0,
            waiting_parents: Vec::new(),
            departed_clients: Vec::new(),
            verifier: None,
            runs: BTreeMap::new(),
            orphans: BTreeSet::new(),
            cancel_requests: CancelRequests::new(),
            failed: BTreeSet::new(),
            retirement: RetirementCheck::default(),
            durability: DurabilityCheck::default(),
            read_consistency: ReadConsistencyCheck::default(),
            term_fencing: TermFencingCheck::default(),
            is_healed: false,
            report: SimReport::default(),
            tracer: None,
        };
        cluster.prepare();
        cluster
    }

    /// Enables tracing: `trace` receives one line per event.
    pub fn traced(self, trace: fn(&str)) -> SimCluster {
        SimCluster { tracer: Some(trace), ..self }
    }

    fn prepare(&mut self) {
        for node in 0..self.nodes.len() {
            let at = if self.rng.chance(70) { self.rng.below(100) } else { self.rng.below(50_000) };
            self.schedule(at, SimEvent::NodeRegisters { node });
        }
        for _ in 0..self.plan.clients {
            self.connect_client();
        }
        self.schedule_faults();
        self.schedule(0, SimEvent::Recovered { term: 0 });
    }

    /// Runs the simulation to completion. An error describes the violated property.
    pub fn run(mut self) -> Result<SimReport, String> {
        self.run_until_idle()?;
        self.heal()?;
        self.cancel_unschedulable()?;
        self.check_liveness()?;
        self.check_data_locations()?;
        self.release_all()?;
        self.check_persisted()?;
        // Expire the waits for inputs that no task has requested again.
        self.now += ALL_TIMEOUTS_US;
        self.run_until_idle()?;
        leaks::check(&self.scheduler, &self.nodes, |task| self.orphans.contains(&task))?;
        Ok(self.report)
    }
}

pub(crate) fn new_scheduler(plan: &SimPlan, term: u32) -> Scheduler {
    let config = scheduler::Config {
        kinds: work::kinds(),
        allowed_failures: plan.allowed_failures,
        saturation_us: plan.saturation_us,
        tasks_max: plan.known_tasks_max,
        send_ahead: plan.sends_ahead,
        stealing: plan.steals,
    };
    Scheduler::new(config).in_term(Term(u64::from(term)))
}

/// The id of the node with this number.
pub(crate) fn node_id(number: u8) -> NodeId {
    NodeId([number; 32])
}
