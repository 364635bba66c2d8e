//! One election run: a fault phase with proposals, then a recovery phase, with continuous checks.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::time::{Instant, sleep};

use super::ElectionReport;
use super::cluster::ElectionCluster;
use super::convergence;
use super::election_safety::ElectionSafetyCheck;
use super::leader_completeness::LedgerOracle;
use super::net::SimNetwork;
use super::plan::ElectionPlan;
use crate::rng::Rng;

/// The simulated time within which the cluster must converge without faults. It covers the grace period for lost nodes
/// and one leadership transfer.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

/// The state of one run.
pub(crate) struct ElectionRun {
    rng: Rng,
    cluster: ElectionCluster,
    oracle: LedgerOracle,
    leaders: ElectionSafetyCheck,
    report: ElectionReport,
    started_at: Instant,
    trace: Option<fn(&str)>,
}

/// Runs the elections of a seed to their end.
pub(crate) async fn run(seed: u64, trace: Option<fn(&str)>) -> Result<ElectionReport, String> {
    let mut rng = Rng::new(seed);
    let plan = ElectionPlan::new(&mut rng);
    let net = SimNetwork::new(Rng::new(rng.bits()), plan.delay_ms, plan.drop_permille, plan.duplicate_permille);
    let mut run = ElectionRun {
        rng,
        cluster: ElectionCluster::new(plan, net),
        oracle: LedgerOracle::default(),
        leaders: ElectionSafetyCheck::default(),
        report: ElectionReport::default(),
        started_at: Instant::now(),
        trace,
    };
    run.trace_with(|run| format!("{:?}", run.cluster.plan));
    let outcome = run.run_phases().await;
    for number in run.cluster.node_indices(true) {
        run.cluster.crash(number).await;
    }
    outcome?;
    run.report.add(&run.cluster.net.report());
    run.report.terms = run.leaders.terms();
    run.report.committed = run.oracle.acknowledged();
    Ok(run.report)
}

impl ElectionRun {
    async fn run_phases(&mut self) -> Result<(), String> {
        self.bootstrap().await?;
        self.fault_phase().await?;
        self.recovery_phase().await
    }

    /// Node 0 bootstraps the cluster, and the others join.
    async fn bootstrap(&mut self) -> Result<(), String> {
        self.cluster.start(0).await?;
        let first_node = self.cluster.nodes[0].quorum.clone().ok_or("the first node is down")?;
        first_node.bootstrap().await.map_err(|error| format!("founding: {error}"))?;
        drop(first_node);
        for number in 1..self.cluster.nodes.len() {
            self.cluster.start(number).await?;
        }
        self.cluster.notify_membership();
        self.advance(Duration::from_secs(5)).await
    }

    async fn fault_phase(&mut self) -> Result<(), String> {
        let end = Instant::now() + Duration::from_millis(self.cluster.plan.faults_ms);
        while Instant::now() < end {
            let pause = self.rng.between(50, self.cluster.plan.pause_ms);
            self.advance(Duration::from_millis(pause)).await?;
            self.fault().await?;
        }
        Ok(())
    }

    async fn fault(&mut self) -> Result<(), String> {
        let random_node = self.rng.below(self.cluster.nodes.len() as u64) as usize;
        match self.rng.below(100) {
            0..20 => self.crash(random_node).await,
            20..32 => {
                let (after, part) = (self.rng.below(4), self.rng.below(100));
                self.cluster.nodes[random_node].disk.crash_during_write(after, part);
            }
            32..60 => {
                if let Some(down) = self.rng.pick(&self.cluster.node_indices(false)).copied() {
                    self.restart(down).await?;
                }
            }
            60..70 => {
                self.record_fault("partition");
                let side: BTreeSet<usize> = (0..self.cluster.nodes.len()).filter(|_| self.rng.chance(40)).collect();
                self.cut_between(&side, true);
            }
            70..78 => {
                self.record_fault("one-way");
                self.cut_between(&BTreeSet::from([random_node]), false);
            }
            78..92 => {
                self.record_fault("heal");
                self.cluster.net.heal();
                self.cluster.notify_membership();
            }
            _ => {
                self.record_fault("wrong-hint");
                let hinted: BTreeSet<NodeId> =
                    self.cluster.nodes.iter().map(|node| node.id).filter(|_| self.rng.chance(50)).collect();
                let live = self.cluster.ranked(&hinted);
                self.cluster.running().for_each(|(_, quorum)| quorum.candidates(live.clone()));
            }
        }
        // The mesh may notice the change at once or only after the next one.
        if self.rng.chance(60) {
            self.cluster.notify_membership();
        }
        Ok(())
    }

    fn cut_between(&self, side: &BTreeSet<usize>, is_symmetric: bool) {
        for (a, from) in self.cluster.nodes.iter().enumerate() {
            for (b, to) in self.cluster.nodes.iter().enumerate() {
                if side.contains(&a) && !side.contains(&b) {
                    self.cluster.net.cut(from.id, to.id);
                    if is_symmetric {
                        self.cluster.net.cut(to.id, from.id);
                    }
                }
            }
        }
    }

    async fn crash(&mut self, number: usize) {
        if self.cluster.nodes[number].quorum.is_some() {
            self.record_fault("crash");
            self.trace_with(|run| format!("node {} crashes", run.cluster.nodes[number].id));
            self.cluster.crash(number).await;
        }
    }

    async fn restart(&mut self, number: usize) -> Result<(), String> {
        self.record_fault("restart");
        self.trace_with(|run| format!("node {} starts", run.cluster.nodes[number].id));
        self.cluster.start(number).await
    }

    async fn recovery_phase(&mut self) -> Result<(), String> {
        self.trace_with(|_| "recovery".to_owned());
        self.cluster.net.heal();
        self.cluster.net.disable_faults();
        for number in self.cluster.node_indices(true) {
            // Trigger any crash that is scheduled for the node's next write.
            if self.cluster.nodes[number].disk.is_armed() {
                self.crash(number).await;
            }
        }
        for number in self.cluster.node_indices(false) {
            self.restart(number).await?;
        }
        self.cluster.notify_membership();
        self.converge().await?;
        // A handover to a better leader may refuse one proposal.
        let before = self.oracle.acknowledged();
        for _ in 0..8 {
            self.propose_at_leader();
            self.advance(Duration::from_secs(1)).await?;
        }
        if self.oracle.acknowledged() == before {
            return Err("the quorum agrees on no entry although nothing fails".to_owned());
        }
        self.converge().await
    }

    async fn converge(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        while let Some(divergence) = convergence::find_divergence(&self.cluster, &self.oracle) {
            if Instant::now() > deadline {
                return Err(format!("after {} s without faults: {divergence}", CONVERGENCE_TIMEOUT.as_secs()));
            }
            self.advance(Duration::from_millis(250)).await?;
        }
        Ok(())
    }

    /// Advances time, checking the cluster every few milliseconds.
    async fn advance(&mut self, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep(Duration::from_millis(self.rng.between(1, 30))).await;
            self.report.checks += 1;
            self.leaders.check(&self.cluster)?;
            self.oracle.check(&self.cluster)?;
            for number in self.cluster.node_indices(true) {
                if self.cluster.nodes[number].disk.has_crashed() {
                    self.record_fault("torn-write");
                    self.crash(number).await;
                }
            }
            if self.rng.chance(5) {
                self.propose();
            }
        }
        Ok(())
    }

    /// Proposes an entry, mostly to the apparent leader.
    fn propose(&mut self) {
        if self.rng.chance(80) {
            return self.propose_at_leader();
        }
        let running = self.cluster.node_indices(true);
        if let Some(number) = self.rng.pick(&running).copied() {
            self.propose_at(number);
        }
    }

    fn propose_at_leader(&mut self) {
        let is_leader_node = |number: &usize| {
            let quorum = self.cluster.nodes[*number].quorum.as_ref();
            quorum.is_some_and(|quorum| quorum.view().borrow().is_leader)
        };
        if let Some(number) = self.cluster.node_indices(true).into_iter().find(is_leader_node) {
            self.propose_at(number);
        }
    }

    fn propose_at(&mut self, number: usize) {
        let node = &mut self.cluster.nodes[number];
        let Some(quorum) = node.quorum.clone() else { return };
        let (entry, change) = self.oracle.next(self.rng.below(400) as usize);
        let oracle = self.oracle.clone();
        while node.proposals.try_join_next().is_some() {}
        node.proposals.spawn(async move {
            if quorum.propose(change).await.is_ok() {
                oracle.acknowledge(entry);
            }
        });
    }

    fn record_fault(&mut self, name: &'static str) {
        self.trace_with(|_| name.to_owned());
        self.report.fault(name);
    }

    fn trace_with(&self, describe: impl FnOnce(&ElectionRun) -> String) {
        if let Some(emit) = self.trace {
            let millis = self.started_at.elapsed().as_millis();
            emit(&format!("{millis:>7} ms  {}", describe(self)));
        }
    }
}
