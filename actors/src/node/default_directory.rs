//! Claims the data directory. A node that uses the default directory first discovers which cluster it is joining,
//! because the directory determines its identity. It takes the first of these:
//!
//! 1. a directory of its own that has a vote in that cluster;
//! 2. one that it has adopted before;
//! 3. one of this host for another `--listen`, whose identity the cluster lists and misses;
//! 4. the one that its options lead to. If that cannot be written, a node without a role runs as a worker.
//!
//! It never takes a directory of another host name, which may be a clone's, and names those that it passes over. It
//! takes a [superseded] directory only if the cluster answers and lists it as a voter.

use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_client::DataError;
use starling_core::ids::Term;
use starling_quorum::Quorum;
use starling_runtime::mesh::{Multiaddr, Role};
use tokio::time::{Instant, sleep};

use super::discovery::{self, Discovery};
use crate::data_dir::joining::{self, RunningCluster};
use crate::data_dir::stored::{StoredDirectories, StoredDirectory};
use crate::data_dir::{self, ClaimedDirectory, ClusterLabel, DataDir, peers, superseded};
use crate::node_config::{MeshOptions, NodeConfig, NodeRole};

/// The longest wait for a cluster whose first node starts at the same time as this one.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for the cluster to notice that the former node of a directory is down.
const DOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which a node asks for the cluster that may list its directory, and the number of addresses.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);
const ASKED_PEERS_MAX: usize = 8;
/// The largest number of directories that a node names as passed over.
const NAMED_MAX: usize = 3;

/// The outcome of [`claim`].
pub(super) enum Claim {
    /// The directory has a vote in the cluster at the join addresses.
    Voter(ClaimedDirectory),
    Other(ClaimedDirectory),
    /// The node has no directory, and must run as a worker.
    Unwritable,
}

pub(super) async fn claim(directory: &DataDir, config: &NodeConfig, options: &MeshOptions) -> Result<Claim, DataError> {
    let Some(label) = &options.cluster else { return claim_explicit(directory, config).await };
    let stored = StoredDirectories::find(directory, label);
    let all = [&stored.own, &stored.adopted, &stored.of_other_ports, &stored.of_other_hosts];
    let has_any = all.iter().any(|directories| !directories.is_empty());
    let join = if has_any { discovery::with_resolved(&config.join).await } else { Vec::new() };
    let search = Search { directory, label, config, options, stored, join, started: Instant::now(), running: None };
    search.run().await
}

async fn claim_explicit(directory: &DataDir, config: &NodeConfig) -> Result<Claim, DataError> {
    let claimed = data_dir::claim_with_retry(directory, None, None).await?;
    let stored = StoredDirectory::at(&claimed.path).filter(|stored| !config.join.is_empty() && stored.has_vote());
    Ok(match stored {
        Some(stored) if stored.has_recorded(&discovery::with_resolved(&config.join).await) => Claim::Voter(claimed),
        _ => Claim::Other(claimed),
    })
}

/// The search for a default directory.
struct Search<'a> {
    directory: &'a DataDir,
    label: &'a ClusterLabel,
    config: &'a NodeConfig,
    options: &'a MeshOptions,
    stored: StoredDirectories,
    /// The join addresses, also resolved.
    join: Vec<Multiaddr>,
    started: Instant,
    /// The cluster at those addresses, once one has answered.
    running: Option<RunningCluster>,
}

impl Search<'_> {
    async fn run(mut self) -> Result<Claim, DataError> {
        let StoredDirectories { own, adopted, of_other_ports, .. } = &self.stored;
        let must_ask = !self.config.join.is_empty() && own.len() + adopted.len() + of_other_ports.len() > 0;
        let mut is_refused = false;
        if must_ask {
            let half = self.options.death_timeout.map_or(DISCOVERY_TIMEOUT, |timeout| timeout / 2);
            is_refused = !self.discover(&self.config.join.clone(), DISCOVERY_TIMEOUT.min(half)).await;
        }
        if let Some(claimed) = self.claim_own_vote().await? {
            return Ok(Claim::Voter(claimed));
        }
        if must_ask && !is_refused && self.must_wait_for_superseded_vote() {
            is_refused = !self.wait_for_any_cluster().await;
            if let Some(claimed) = self.claim_own_vote().await? {
                return Ok(Claim::Voter(claimed));
            }
        }
        if let Some(claimed) = self.claim_adopted() {
            return Ok(Claim::Other(claimed));
        }
        if must_ask
            && !is_refused
            && let Some(claim) = self.adopt().await?
        {
            return Ok(claim);
        }
        let claim = self.claim_by_options().await?;
        self.name_passed_over(&claim);
        Ok(claim)
    }

    /// Returns false if a node has refused this one.
    async fn discover(&mut self, addrs: &[Multiaddr], time_limit: Duration) -> bool {
        match discovery::find_cluster(addrs, self.config.secret.as_ref(), Instant::now() + time_limit).await {
            Discovery::Cluster(running) => self.running = Some(running),
            Discovery::Refused => return false,
            Discovery::Nothing => {}
        }
        true
    }

    /// True if the directory belongs to the cluster at the join addresses, as far as that can be told.
    fn is_of_cluster(&self, stored: &StoredDirectory) -> bool {
        self.running.as_ref().map_or_else(|| stored.has_recorded(&self.join), |running| running.owns(&stored.path))
    }

    /// True if nobody answers, and all directories that the node could resume are superseded. If their cluster is the one
    /// that comes back, it needs their votes.
    fn must_wait_for_superseded_vote(&self) -> bool {
        let own = || self.stored.own.iter().chain(&self.stored.adopted).filter(|stored| !stored.is_in_use());
        self.running.is_none()
            && !self.options.bootstraps_together
            && own().all(StoredDirectory::is_superseded)
            && own().any(|stored| stored.has_recorded(&self.join) && stored.has_vote())
    }

    /// Waits as long as a node without a vote would wait to join. Returns false if a node has refused this one.
    async fn wait_for_any_cluster(&mut self) -> bool {
        let (time_limit, join) = (self.options.death_timeout.unwrap_or_default(), self.config.join.clone());
        if self.started.elapsed() < time_limit {
            tracing::info!("waiting for a cluster at --join, since this machine's vote there was superseded");
        }
        while self.running.is_none() && self.started.elapsed() < time_limit {
            sleep(WAIT_INTERVAL).await;
            if !self.discover(&join, Duration::ZERO).await {
                return false;
            }
        }
        true
    }

    fn holds_vote(&self, stored: &StoredDirectory) -> bool {
        match &self.running {
            _ if !self.is_of_cluster(stored) => false,
            Some(running) if running.voters.contains(&stored.node) => true,
            // Only a leader knows for sure that the vote has gone to another node.
            Some(running) if running.term.is_some() => false,
            _ => !stored.is_superseded() && stored.has_vote(),
        }
    }

    /// Retries briefly, since a killed process may not have exited yet, and other nodes test the locks as they start.
    async fn claim_own_vote(&self) -> Result<Option<ClaimedDirectory>, DataError> {
        let mut voters: Vec<&StoredDirectory> = self.stored.own.iter().chain(&self.stored.adopted).collect();
        voters.retain(|stored| self.holds_vote(stored));
        let deadline = Instant::now() + data_dir::LOCK_TIMEOUT;
        while !voters.is_empty() && Instant::now() < deadline {
            for stored in &voters {
                if let Some(claimed) = claim_vote(stored)? {
                    return Ok(Some(claimed));
                }
            }
            voters.retain(|stored| !self.running.as_ref().is_some_and(|running| answers(running, stored)));
            sleep(data_dir::LOCK_RETRY_INTERVAL).await;
        }
        Ok(None)
    }

    fn claim_adopted(&self) -> Option<ClaimedDirectory> {
        let is_fit = |stored: &&StoredDirectory| {
            if self.config.join.is_empty() { self.stored.own.is_empty() } else { self.is_of_cluster(stored) }
        };
        let adopted = self.stored.adopted.iter().filter(|stored| !stored.is_superseded());
        adopted.filter(is_fit).find_map(|stored| data_dir::claim_at(&stored.path).ok())
    }

    async fn adopt(&mut self) -> Result<Option<Claim>, DataError> {
        // If these options have been in the cluster before, the other directories are those of other nodes here.
        let is_usable = |stored: &StoredDirectory| !stored.is_in_use() && !stored.is_superseded();
        let is_known = self.stored.own.iter().any(|stored| self.is_of_cluster(stored) && is_usable(stored))
            || self.stored.of_workers.iter().any(|stored| stored.has_recorded(&self.join) && !stored.is_in_use());
        if is_known {
            return Ok(None);
        }
        if self.running.is_none() {
            self.wait_for_cluster().await;
        }
        self.wait_until_down().await;
        let Some(running) = &self.running else { return Ok(None) };
        let is_scheduler = |stored: &StoredDirectory| {
            running.away.iter().any(|voter| voter.node == stored.node && voter.role == Role::Scheduler)
        };
        let mut listed: Vec<&StoredDirectory> = self.stored.of_other_ports.iter().collect();
        listed.retain(|stored| running.voters.contains(&stored.node) || running.learners.contains(&stored.node));
        listed.retain(|stored| running.owns(&stored.path) && !running.members.contains(&stored.node));
        listed.retain(|stored| running.voters.contains(&stored.node) || !stored.is_superseded());
        // A scheduler that shares its machine with this node needs its directory itself.
        listed.retain(|stored| self.config.role == NodeRole::Scheduler || !is_scheduler(stored));
        listed.sort_by_key(|stored| !running.voters.contains(&stored.node));
        for stored in listed {
            let claim = if running.voters.contains(&stored.node) {
                claim_vote(stored)?.map(Claim::Voter)
            } else {
                data_dir::claim_at(&stored.path).ok().map(Claim::Other)
            };
            if claim.is_some() {
                tracing::info!("the cluster lists the node in {}, so this node takes its place", stored.path.display());
                return Ok(claim);
            }
        }
        Ok(None)
    }

    /// Waits until the cluster answers, if a directory for another `--listen` has a vote there.
    async fn wait_for_cluster(&mut self) {
        let Some(voter) = self.stored.of_other_ports.iter().find(|stored| self.holds_vote(stored)).cloned() else {
            return;
        };
        let default_limit = if self.config.role == NodeRole::Joining { Duration::MAX } else { Duration::ZERO };
        let time_limit = self.options.death_timeout.unwrap_or(default_limit);
        if self.options.bootstraps_together || self.started.elapsed() >= time_limit {
            return;
        }
        let mut peers = peers::read(&voter.path);
        peers.retain(|peer| matches!(peer.info.role, Role::Scheduler | Role::Auto));
        let names: Vec<&str> = peers.iter().map(|peer| peer.info.name.as_str()).collect();
        tracing::warn!(
            "waiting for one of {} to confirm the vote in {}, which was for another --listen; {} resumes it at once",
            names.join(", "),
            voter.path.display(),
            data_dir_option(&voter.path)
        );
        let peer_addrs: Vec<Multiaddr> = peers.into_iter().flat_map(|peer| peer.addrs).take(ASKED_PEERS_MAX).collect();
        let join = self.config.join.clone();
        // The directory is in use if its own node has started meanwhile.
        while self.started.elapsed() < time_limit && !voter.is_in_use() {
            sleep(WAIT_INTERVAL).await;
            if !self.discover(&join, Duration::ZERO).await || self.running.is_some() {
                return;
            }
            // Another cluster may have those addresses by now.
            self.discover(&peer_addrs, Duration::ZERO).await;
            self.running.take_if(|running| !running.owns(&voter.path));
            if self.running.is_some() {
                return;
            }
        }
    }

    /// A voter that was killed a moment ago is still a member. One that stays a member runs on a copy of this machine.
    async fn wait_until_down(&mut self) {
        let (deadline, join) = (Instant::now() + DOWN_TIMEOUT, self.config.join.clone());
        while Instant::now() < deadline
            && let Some(running) = &self.running
            && self.stored.of_other_ports.iter().any(|stored| is_going_down(running, stored))
        {
            sleep(WAIT_INTERVAL).await;
            self.discover(&join, Duration::ZERO).await;
        }
    }

    async fn claim_by_options(&self) -> Result<Claim, DataError> {
        let claimed = data_dir::claim_with_retry(self.directory, Some(self.label), self.running.as_ref()).await;
        // The mark is about a state that an operator has deleted.
        if let Ok(claimed) = &claimed
            && !data_dir::has_state(&claimed.path)
        {
            superseded::unmark(&claimed.path);
        }
        if self.config.role != NodeRole::Joining || self.config.join.is_empty() {
            return claimed.map(Claim::Other);
        }
        match claimed.and_then(|claimed| claimed.check_space().map(|()| claimed)) {
            Err(DataError::Io { path, source }) => {
                tracing::warn!(
                    "{} cannot be written ({source}), so this node joins only as a worker: to let the node vote, \
                     pass a writable --data-dir",
                    path.parent().unwrap_or(&path).display()
                );
                Ok(Claim::Unwritable)
            }
            claimed => claimed.map(Claim::Other),
        }
    }

    fn name_passed_over(&self, claim: &Claim) {
        let resumed = match claim {
            Claim::Voter(claimed) | Claim::Other(claimed) => {
                Some(&claimed.path).filter(|path| data_dir::has_state(path))
            }
            Claim::Unwritable => None,
        };
        let known_peers = resumed.map(|path| peers::read(path)).unwrap_or_default();
        let is_relevant = |stored: &&StoredDirectory| {
            let is_of_these_options = self.running.is_none() && self.directory.is_default_on_any_host(&stored.path);
            let is_of_another_node = || known_peers.iter().any(|peer| peer.node == stored.node) || !stored.has_vote();
            (self.config.join.is_empty() || is_of_these_options || self.is_of_cluster(stored))
                && (resumed.is_none() || !is_of_another_node())
        };
        let of_other_hosts = self.stored.of_other_hosts.iter().filter(is_relevant).map(|stored| {
            let host = stored.host().map_or_else(|| "another host".to_owned(), |host| format!("the host {host:?}"));
            (stored, format!("belongs to {host}: if that was this machine's name, and this machine is not a clone,"))
        });
        let of_other_ports = self.stored.of_other_ports.iter().filter(is_relevant);
        let of_other_ports = of_other_ports.map(|stored| (stored, "was for another --listen or --join:".to_owned()));
        let own = self.stored.own.iter().chain(&self.stored.adopted);
        let superseded = own.filter(|stored| self.running.is_none() && stored.is_superseded());
        let superseded = superseded.map(|stored| (stored, "another cluster has superseded:".to_owned()));
        for (stored, reason) in of_other_hosts.chain(of_other_ports).chain(superseded).take(NAMED_MAX) {
            let (path, option) = (stored.path.display(), data_dir_option(&stored.path));
            let text = format!("skipped the data directory {path}, which {reason} {option} resumes it");
            if resumed.is_none() { tracing::warn!("{text}") } else { tracing::info!("{text}") }
        }
    }
}

/// `None` if another node uses the directory. Any other failure ends the node, which must not run without its vote.
fn claim_vote(stored: &StoredDirectory) -> Result<Option<ClaimedDirectory>, DataError> {
    match data_dir::claim_at(&stored.path) {
        Ok(claimed) => {
            superseded::unmark(&claimed.path);
            Ok(Some(claimed))
        }
        Err(DataError::InUse(_)) => Ok(None),
        Err(_) if stored.is_in_use() => Ok(None),
        Err(error) => {
            let path = stored.path.display();
            tracing::error!("{path} has a vote, so this node does not run without it: make it writable");
            Err(error)
        }
    }
}

fn answers(running: &RunningCluster, stored: &StoredDirectory) -> bool {
    running.members.contains(&stored.node) && !is_going_down(running, stored)
}

fn is_going_down(running: &RunningCluster, stored: &StoredDirectory) -> bool {
    running.members.contains(&stored.node) && running.away.iter().any(|voter| voter.node == stored.node)
}

/// The option for this directory, as a shell takes it.
pub(super) fn data_dir_option(path: &Path) -> String {
    let path = path.display().to_string();
    if path.chars().all(|char| char.is_alphanumeric() || "/._-+".contains(char)) {
        format!("--data-dir {path}")
    } else {
        format!("--data-dir '{}'", path.replace('\'', r"'\''"))
    }
}

/// Writes the cluster's bootstrap time into the directory, as soon as the node's ledger has it.
pub(super) async fn record_bootstrap_time(directory: PathBuf, quorum: Quorum) {
    let mut applied = quorum.applied();
    while quorum.ledger().terms_after == Term::default() {
        if applied.changed().await.is_err() {
            return;
        }
    }
    let term = quorum.ledger().terms_after;
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || joining::record_bootstrap_time(&directory, term)).await
    {
        tracing::warn!(%error, "the cluster's bootstrap time could not be written to the data directory");
    }
}
