//! A stale leader: a scheduler that is unaware that it has been replaced. It still receives in-flight messages, detects
//! failures, and replies over its old links. None of this may have any effect: the links are closed, and the ledger
//! rejects its entries.

use std::collections::BTreeMap;

use starling_core::ids::{ClientId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, Input, Outputs, WorkerMessage, WorkerOrder};
use starling_core::scheduler::Scheduler;

use crate::cluster::{SimCluster, SimEvent, SimLink, decode, encode};

/// The scheduler of an earlier term.
#[derive(Debug)]
pub(crate) struct DeposedScheduler {
    pub(crate) scheduler: Scheduler,
    pub(crate) term: u32,
}

impl SimCluster {
    /// Replaces the scheduler of this term. It continues to act for some time.
    pub(crate) fn depose(&mut self, scheduler: Scheduler) {
        let term = self.term;
        self.deposed = Some(DeposedScheduler { scheduler, term });
        for _ in 0..self.rng.below(6) {
            let delay = self.rng.between(1, 30 * self.plan.delay_max_us);
            self.schedule(delay, SimEvent::DeposedActs { term });
        }
    }

    /// Lets the deposed scheduler notice a random loss or a tick.
    pub(crate) fn run_deposed_event(&mut self, term: u32) -> Result<(), String> {
        let Some(deposed) = self.deposed.as_ref().filter(|deposed| deposed.term == term) else { return Ok(()) };
        let workers: Vec<WorkerId> = deposed.scheduler.workers().into_iter().map(|view| view.worker).collect();
        let clients: Vec<ClientId> = deposed.scheduler.jobs().into_iter().map(|view| view.client).collect();
        let event = match self.rng.below(4) {
            0 | 1 => self.rng.pick(&workers).map(|worker| Input::WorkerLost { worker: *worker, blames_tasks: true }),
            2 => self.rng.pick(&clients).map(|client| Input::ClientLost { client: *client }),
            _ => Some(Input::Tick),
        };
        event.map_or(Ok(()), |event| self.step_deposed(event))
    }

    pub(crate) fn deliver_stale_from_worker(&mut self, worker: WorkerId, batch: &[u8]) -> Result<(), String> {
        for message in decode::<WorkerMessage>(batch)? {
            if self.deposed.as_ref().is_some_and(|deposed| deposed.scheduler.worker(worker).is_some()) {
                self.step_deposed(Input::FromWorker { worker, message })?;
            }
        }
        Ok(())
    }

    pub(crate) fn deliver_stale_from_client(&mut self, client: ClientId, batch: &[u8]) -> Result<(), String> {
        for message in decode::<ClientMessage>(batch)? {
            self.step_deposed(Input::FromClient { client, message })?;
        }
        Ok(())
    }

    fn step_deposed(&mut self, event: Input) -> Result<(), String> {
        let now = self.scheduler_time();
        let Some(deposed) = &mut self.deposed else { return Ok(()) };
        self.report.count("deposed");
        let term = deposed.term;
        let mut effects = Outputs::default();
        deposed.scheduler.apply(now, event, &mut effects);
        for entry in std::mem::take(&mut effects.to_log) {
            let problem = "another scheduler leads".to_owned();
            deposed.scheduler.apply(now, Input::NotLogged { entry, problem, was_proposed: true }, &mut effects);
        }
        let mut to_workers: BTreeMap<WorkerId, Vec<WorkerOrder>> = BTreeMap::new();
        effects
            .to_workers
            .into_iter()
            .for_each(|(worker, message)| to_workers.entry(worker).or_default().push(message));
        for (worker, batch) in to_workers {
            let batch = encode(&batch)?;
            self.send(SimLink::ToWorker(worker), SimEvent::ToWorker { worker, batch, term });
        }
        let mut to_clients: BTreeMap<ClientId, Vec<ClientReply>> = BTreeMap::new();
        effects
            .to_clients
            .into_iter()
            .for_each(|(client, message)| to_clients.entry(client).or_default().push(message));
        for (client, batch) in to_clients {
            let batch = encode(&batch)?;
            self.send(SimLink::ToClient(client), SimEvent::ToClient { client, batch, term });
        }
        Ok(())
    }
}
