//! Copies snapshots from the keepers into a backup, and from a backup into a data directory.
//!
//! An acknowledged snapshot is on a majority of the voters, so the latest copy among any majority is at least as new.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_core::protocol::{LedgerEntry, LedgerState, SnapshotFloor};
use starling_link::member_may_lead;
use starling_remote::Version;
use starling_runtime::mesh::Mesh;
use starling_runtime::whole_file;

use super::file;
use super::links::SnapshotLinks;
pub(in crate::node) use super::store::FOLDER as SNAPSHOTS_FOLDER;
use super::wire::{Replica, SnapshotRecord, SnapshotRequest, SnapshotResponse};

/// A spawned actor in the ledger of a backup.
pub(in crate::node) struct LedgerActor {
    name: String,
    spec: u64,
    floor: Option<Version>,
}

/// The actors whose snapshots the keepers have: the running ones, and those that have failed permanently.
pub(in crate::node) fn actors_in(ledger: &LedgerState) -> Vec<LedgerActor> {
    let running = ledger.actors.values().map(|spec| (spec, ledger.snapshot_floor(&spec.name)));
    let failed = ledger.given_up().iter().map(|actor| (&actor.spec, actor.floor));
    let version = |SnapshotFloor { spec, incarnation, number }| Version { spec, incarnation, number };
    let actors = running.chain(failed);
    actors
        .map(|(spec, floor)| LedgerActor { name: spec.name.clone(), spec: spec.id, floor: floor.map(version) })
        .collect()
}

/// Fetches the latest snapshots from the keepers.
pub(in crate::node) struct SnapshotCollector {
    links: SnapshotLinks,
    voters: Vec<NodeId>,
    /// The nodes that may have snapshots, former voters included. A node that fails to answer is not asked again.
    keepers: Mutex<BTreeSet<NodeId>>,
}

impl SnapshotCollector {
    pub(in crate::node) async fn start(mesh: &Mesh, leader: NodeId) -> Result<SnapshotCollector, String> {
        let links = SnapshotLinks::new(mesh.clone());
        let Ok(SnapshotResponse::Voters(voters)) = links.ask(leader, SnapshotRequest::Voters).await else {
            return Err("the leader does not name the voters: try again".to_owned());
        };
        let members = mesh.members().into_iter().map(|member| member.node);
        let keepers = members.filter(|node| member_may_lead(mesh, *node)).collect();
        Ok(SnapshotCollector { links, voters, keepers: Mutex::new(keepers) })
    }

    /// The file of the actor's latest snapshot, as the only voter of a restored cluster stores it.
    pub(in crate::node) async fn fetch(&self, actor: LedgerActor) -> Result<Bytes, MissingSnapshot> {
        let keepers: Vec<NodeId> = self.keepers.lock().iter().copied().collect();
        let request = SnapshotRequest::Load { name: actor.name.clone(), spec: actor.spec };
        let mut requests = Vec::new();
        for node in &keepers {
            requests.push(self.links.ask(*node, request.clone()));
        }
        let responses = join_all(requests).await;
        let (mut replicas, mut answering_voters) = (Vec::new(), 0);
        for (node, response) in keepers.iter().zip(responses) {
            if let Ok(SnapshotResponse::Replicas(copies)) = response {
                replicas.extend(copies.into_iter().filter(|replica| replica.version.spec == actor.spec));
                answering_voters += usize::from(self.voters.contains(node));
            } else {
                self.keepers.lock().remove(node);
            }
        }
        let latest = if 2 * answering_voters > self.voters.len() {
            latest_record(replicas, actor.floor)
        } else {
            Err("a majority of the voters does not answer: try again".to_owned())
        };
        let problem = match latest {
            // The keepers that the record names do not exist in a restored cluster, and have no later version for it.
            Ok(Some(record)) => {
                match file::encode(&SnapshotRecord { durable_keepers: Vec::new(), is_final: true, ..record }) {
                    Ok(bytes) => return Ok(bytes.into()),
                    Err(error) => Some(error.to_string()),
                }
            }
            Ok(None) => None,
            Err(problem) => Some(problem),
        };
        Err(MissingSnapshot { actor, problem })
    }

    /// The spec ids of the actors that the cluster has now.
    pub(in crate::node) async fn current_specs(&self, leader: NodeId) -> Result<HashSet<u64>, String> {
        match self.links.ask(leader, SnapshotRequest::Specs).await {
            Ok(SnapshotResponse::Specs(specs)) => Ok(specs.into_iter().collect()),
            _ => Err("the leader does not list its actors: try again".to_owned()),
        }
    }
}

/// The latest of these copies, or `None` if the actor has taken no snapshot. Fails if a later one is known to exist.
fn latest_record(replicas: Vec<Replica>, floor: Option<Version>) -> Result<Option<SnapshotRecord>, String> {
    const REMEDY: &str = "repair it, or discard the actor with `stop_actor`";
    let latest = replicas.into_iter().max_by_key(|replica| (replica.version, replica.record.is_ok()));
    if latest.as_ref().map(|replica| replica.version) < floor {
        return Err(format!("no running voter has its latest snapshot: start the other voters, {REMEDY}"));
    }
    let record = latest.map(|replica| replica.record).transpose();
    record.map_err(|problem| format!("its latest snapshot cannot be read ({problem}): {REMEDY}"))
}

/// An actor of which a backup has no snapshot.
pub(in crate::node) struct MissingSnapshot {
    actor: LedgerActor,
    /// `None` if the actor is not known to have one.
    problem: Option<String>,
}

impl MissingSnapshot {
    /// Removes the actor from the backup's ledger if it was stopped during the backup, which has deleted its snapshot.
    /// Otherwise fails if the actor has a snapshot.
    pub(in crate::node) fn settle(self, current_specs: &HashSet<u64>, ledger: &mut LedgerState) -> Result<(), String> {
        let LedgerActor { name, spec, .. } = self.actor;
        if current_specs.contains(&spec) {
            return self
                .problem
                .map_or(Ok(()), |problem| Err(format!("actor {name:?} cannot be backed up: {problem}")));
        }
        if ledger.actors.get(&name).is_some_and(|running| running.id == spec) {
            ledger.apply(LedgerEntry::ForgetActor(name));
            return Ok(());
        }
        // The ledger forgets failed actors only together with all others of their name.
        if !actors_in(ledger).iter().any(|actor| actor.name == name && current_specs.contains(&actor.spec)) {
            ledger.apply(LedgerEntry::DiscardActor(name));
        }
        Ok(())
    }
}

/// Writes a snapshot of a backup into a keeper's folder. The error is [`io::ErrorKind::InvalidData`] if this release
/// cannot read the snapshot.
pub(in crate::node) fn restore_snapshot(folder: &Path, bytes: &[u8]) -> io::Result<()> {
    let record = file::decode(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    if !folder.is_dir() {
        whole_file::create_private_directory(folder)?;
    }
    whole_file::write_private(&folder.join(file::name(record.version)), bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use starling_core::directory::{ActorSpec, Incarnation, Placement, Restart};

    use super::*;

    fn version(number: u64) -> Version {
        Version { spec: 1, incarnation: Incarnation::default(), number }
    }

    fn replica(number: u64, is_readable: bool) -> Replica {
        let record =
            SnapshotRecord { version: version(number), durable_keepers: Vec::new(), is_final: false, state: None };
        let record = if is_readable { Ok(record) } else { Err("it is damaged".to_owned()) };
        Replica { version: version(number), record, is_current: true, is_accepted: false }
    }

    #[test]
    fn a_backup_never_takes_an_older_snapshot_for_the_latest() {
        let latest = |replicas: &[Replica], floor: Option<u64>| {
            let record = latest_record(replicas.to_vec(), floor.map(version));
            record.map(|record| record.map(|record| record.version.number)).map_err(drop)
        };
        assert_eq!(latest(&[], None), Ok(None));
        assert_eq!(latest(&[replica(2, true), replica(3, true), replica(3, false)], Some(1)), Ok(Some(3)));
        assert_eq!(latest(&[replica(2, true), replica(3, false)], Some(1)), Err(()));
        assert_eq!(latest(&[replica(2, true)], Some(3)), Err(()));
        assert_eq!(latest(&[], Some(1)), Err(()));
    }

    #[test]
    fn only_an_actor_that_was_stopped_meanwhile_may_lack_its_snapshot() {
        let mut ledger = LedgerState::default();
        for (id, name) in [(1, "failed"), (2, "running")] {
            let (type_name, args) = (String::new(), Bytes::new());
            let (placement, restart) = (Placement::Any, Restart::default());
            ledger.apply(LedgerEntry::Actor(Arc::new(ActorSpec {
                name: name.into(),
                id,
                type_name,
                args,
                placement,
                restart,
            })));
        }
        ledger.apply(LedgerEntry::GiveUpActor { name: "failed".into(), reason: String::new(), is_replaced: false });
        for (current_specs, is_settled, remaining) in [(HashSet::from([1, 2]), false, 2), (HashSet::new(), true, 0)] {
            for actor in actors_in(&ledger) {
                let missing = MissingSnapshot { actor, problem: Some("it is lost".to_owned()) };
                assert_eq!(missing.settle(&current_specs, &mut ledger).is_ok(), is_settled);
            }
            assert_eq!(ledger.actor_specs().count(), remaining);
        }
    }
}
