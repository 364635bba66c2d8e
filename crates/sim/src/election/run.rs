//! One election run: a fault phase with proposals, then a recovery phase, with continuous checks.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::time::{Instant, sleep};

use super::ElectionReport;
use super::convergence;
use super::election_safety::ElectionSafetyCheck;
use super::leader_completeness::LedgerOracle;
use super::net::SimNetwork;
use super::plan::ElectionPlan;
use super::world::ElectionCluster;
use crate::rng::Rng;

/// The simulated time within which the cluster must converge without faults. It covers the grace period for lost nodes
/// and one leadership transfer.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

/// The state of one run.
pub(crate) struct ElectionRun {
    rng: Rng,
    world: ElectionCluster,
    oracle: LedgerOracle,
    leaders: ElectionSafetyCheck,
    report: ElectionReport,
    began: Instant,
    trace: Option<fn(&str)>,
}

/// Runs the elections of a seed to their end.
pub(crate) async fn run(seed: u64, trace: Option<fn(&str)>) -> Result<ElectionReport, String> {
    let mut rng = Rng::new(seed);
    let plan = ElectionPlan::new(&mut rng);
    let net = SimNetwork::new(Rng::new(rng.bits()), plan.delay_ms, plan.lost_permille, plan.doubled_permille);
    let mut run = ElectionRun {
        rng,
        world: ElectionCluster::new(plan, net),
        oracle: LedgerOracle::default(),
        leaders: ElectionSafetyCheck::default(),
        report: ElectionReport::default(),
        began: Instant::now(),
        trace,
    };
    run.trace_with(|run| format!("{:?}", run.world.plan));
    let ended = run.run_phases().await;
    for number in run.world.numbers(true) {
        run.world.crash(number).await;
    }
    ended?;
    run.report.add(&run.world.net.report());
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
        self.world.start(0).await?;
        let founder = self.world.nodes[0].quorum.clone().ok_or("the founder is gone")?;
        founder.found().await.map_err(|error| format!("founding: {error}"))?;
        drop(founder);
        for number in 1..self.world.nodes.len() {
            self.world.start(number).await?;
        }
        self.world.notify_membership();
        self.advance(Duration::from_secs(5)).await
    }

    async fn fault_phase(&mut self) -> Result<(), String> {
        let end = Instant::now() + Duration::from_millis(self.world.plan.faults_ms);
        while Instant::now() < end {
            let pause = self.rng.between(50, self.world.plan.pause_ms);
            self.advance(Duration::from_millis(pause)).await?;
            self.fault().await?;
        }
        Ok(())
    }

    async fn fault(&mut self) -> Result<(), String> {
        let any = self.rng.below(self.world.nodes.len() as u64) as usize;
        match self.rng.below(100) {
            0..20 => self.crash(any).await,
            20..32 => {
                let (after, part) = (self.rng.below(4), self.rng.below(100));
                self.world.nodes[any].disk.die_in_write(after, part);
            }
            32..60 => {
                if let Some(down) = self.rng.pick(&self.world.numbers(false)).copied() {
                    self.restart(down).await?;
                }
            }
            60..70 => {
                self.record_fault("partition");
                let side: BTreeSet<usize> = (0..self.world.nodes.len()).filter(|_| self.rng.chance(40)).collect();
                self.cut_between(&side, true);
            }
            70..78 => {
                self.record_fault("one-way");
                self.cut_between(&BTreeSet::from([any]), false);
            }
            78..92 => {
                self.record_fault("heal");
                self.world.net.heal();
                self.world.notify_membership();
            }
            _ => {
                self.record_fault("wrong-hint");
                let hinted: BTreeSet<NodeId> =
                    self.world.nodes.iter().map(|node| node.id).filter(|_| self.rng.chance(50)).collect();
                let live = self.world.ranked(&hinted);
                self.world.running().for_each(|(_, quorum)| quorum.candidates(live.clone()));
            }
        }
        // The mesh may notice the change at once or only after the next one.
        if self.rng.chance(60) {
            self.world.notify_membership();
        }
        Ok(())
    }

    fn cut_between(&self, side: &BTreeSet<usize>, both: bool) {
        for (a, from) in self.world.nodes.iter().enumerate() {
            for (b, to) in self.world.nodes.iter().enumerate() {
                if side.contains(&a) && !side.contains(&b) {
                    self.world.net.cut(from.id, to.id);
                    if both {
                        self.world.net.cut(to.id, from.id);
                    }
                }
            }
        }
    }

    async fn crash(&mut self, number: usize) {
        if self.world.nodes[number].quorum.is_some() {
            self.record_fault("crash");
            self.trace_with(|run| format!("node {} crashes", run.world.nodes[number].id));
            self.world.crash(number).await;
        }
    }

    async fn restart(&mut self, number: usize) -> Result<(), String> {
        self.record_fault("restart");
        self.trace_with(|run| format!("node {} starts", run.world.nodes[number].id));
        self.world.start(number).await
    }

    async fn recovery_phase(&mut self) -> Result<(), String> {
        self.trace_with(|_| "recovery".to_owned());
        self.world.net.heal();
        self.world.net.calm();
        for number in self.world.numbers(true) {
            // Trigger any crash that is scheduled for the node's next write.
            if self.world.nodes[number].disk.is_armed() {
                self.crash(number).await;
            }
        }
        for number in self.world.numbers(false) {
            self.restart(number).await?;
        }
        self.world.notify_membership();
        self.converge().await?;
        // A handover to a better leader may refuse one proposal.
        let before = self.oracle.acknowledged();
        for _ in 0..8 {
            self.propose_at_the_leader();
            self.advance(Duration::from_secs(1)).await?;
        }
        if self.oracle.acknowledged() == before {
            return Err("the quorum agrees on no entry although nothing fails".to_owned());
        }
        self.converge().await
    }

    async fn converge(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        while let Some(missing) = convergence::find_divergence(&self.world, &self.oracle) {
            if Instant::now() > deadline {
                return Err(format!("after {} s without faults: {missing}", CONVERGENCE_TIMEOUT.as_secs()));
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
            self.leaders.check(&self.world)?;
            self.oracle.check(&self.world)?;
            for number in self.world.numbers(true) {
                if self.world.nodes[number].disk.has_died() {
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
            return self.propose_at_the_leader();
        }
        let running = self.world.numbers(true);
        if let Some(number) = self.rng.pick(&running).copied() {
            self.propose_at(number);
        }
    }

    fn propose_at_the_leader(&mut self) {
        let leads = |number: &usize| {
            let quorum = self.world.nodes[*number].quorum.as_ref();
            quorum.is_some_and(|quorum| quorum.view().borrow().is_leader)
        };
        if let Some(number) = self.world.numbers(true).into_iter().find(leads) {
            self.propose_at(number);
        }
    }

    fn propose_at(&mut self, number: usize) {
        let node = &mut self.world.nodes[number];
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

    fn trace_with(&self, what: impl FnOnce(&ElectionRun) -> String) {
        if let Some(tell) = self.trace {
            let millis = self.began.elapsed().as_millis();
            tell(&format!("{millis:>7} ms  {}", what(self)));
        }
    }
}
