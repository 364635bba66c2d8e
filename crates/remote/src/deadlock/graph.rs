//! The wait-for graph, and the choice of the waits that are broken. It does no I/O.
//!
//! Within a strongly connected component, a wait is broken if it waits for an older one, or for one that cannot be
//! broken. So each cycle loses the wait that has closed it, all nodes agree on that, and waits outside of cycles stay.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

use crate::protocol::wire::ActorId;

/// The waits of each node, with what they block.
pub(crate) type Reports = BTreeMap<NodeId, Vec<(Blocked, Wait)>>;

/// A wait for the handlers of the actor `actor` on `node`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Wait {
    /// Unique on the waiting node.
    pub(super) id: u64,
    pub(crate) node: NodeId,
    pub(super) actor: ActorId,
    pub(super) kind: WaitKind,
    /// Unix time.
    pub(super) since_us: u64,
}

/// The handlers that a wait needs to end. Every wait also needs the actor to take messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WaitKind {
    /// Those of an address's tells, up to a [batch](crate::flow::tells::TellBatch). All addresses on a link are 0.
    Flush { address: u64, batch: u64 },
    /// Those that hold the node's window.
    Window,
    /// Those of the node's requests.
    Answer,
    /// None.
    Barrier,
}

/// What cannot continue during a wait.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Blocked {
    /// Its node differs from that of the wait if it uses the address of another node in its process.
    Handler((NodeId, ActorId), Origin),
    /// The actor takes no messages.
    Mailbox(ActorId),
}

/// The sender of a message. `link` is its node, unless that is the actor's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Origin {
    Tell { link: Option<NodeId>, address: u64, batch: u64 },
    Ask { link: Option<NodeId> },
}

impl Origin {
    pub(super) fn in_first_batch(self) -> Origin {
        match self {
            Origin::Tell { link, address, .. } => Origin::Tell { link, address, batch: 0 },
            Origin::Ask { .. } => self,
        }
    }
}

/// A vertex for the handlers that many waits have in common, which keeps the number of edges linear.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Mailbox(ActorId),
    Window(ActorId, NodeId),
    Requests(ActorId, NodeId),
    /// The tells of an address up to a batch.
    Tells(ActorId, NodeId, u64, u64),
}

/// The groups that a wait blocks.
fn groups_of(blocked: Blocked) -> [Option<Group>; 2] {
    match blocked {
        Blocked::Mailbox(actor) => [Some(Group::Mailbox(actor)), None],
        Blocked::Handler((node, actor), Origin::Ask { link }) => {
            [Some(Group::Requests(actor, link.unwrap_or(node))), link.map(|sender| Group::Window(actor, sender))]
        }
        Blocked::Handler((node, actor), Origin::Tell { link, address, batch }) => {
            let sender = link.unwrap_or(node);
            [Some(Group::Tells(actor, sender, address, batch)), Some(Group::Window(actor, sender))]
        }
    }
}

/// The ids of the waits of `node` that close cycles.
pub(crate) fn waits_to_break(node: NodeId, reports: &Reports) -> Vec<u64> {
    let waits: Vec<(NodeId, Blocked, Wait)> = reports
        .iter()
        .flat_map(|(node, report)| report.iter().map(|(blocked, wait)| (*node, *blocked, *wait)))
        .collect();
    let edges = edges_of(&waits);
    let component = components(&edges);
    let age = |(node, _, wait): &(NodeId, Blocked, Wait)| {
        matches!(wait.kind, WaitKind::Flush { .. } | WaitKind::Window).then_some((wait.since_us, *node, wait.id))
    };
    // For each vertex, the oldest wait that it leads to within its component. A group leads only to lower vertices.
    let mut oldest: Vec<_> = waits.iter().map(|wait| Some(age(wait))).collect();
    let oldest_successor = |vertex: usize, oldest: &[Option<_>]| {
        let in_component = edges[vertex].iter().filter(|next| component[**next] == component[vertex]);
        in_component.filter_map(|next| oldest[*next]).min()
    };
    for group in waits.len()..edges.len() {
        oldest.push(oldest_successor(group, &oldest));
    }
    let closes_cycle = |(vertex, wait): &(usize, &(NodeId, Blocked, Wait))| {
        wait.0 == node
            && age(wait).is_some()
            && oldest_successor(*vertex, &oldest).is_some_and(|next| next <= age(wait))
    };
    waits.iter().enumerate().filter(closes_cycle).map(|(_, (_, _, wait))| wait.id).collect()
}

/// The successors of each wait, and then those of each group.
fn edges_of(waits: &[(NodeId, Blocked, Wait)]) -> Vec<Vec<usize>> {
    let mut members: BTreeMap<Group, Vec<usize>> = BTreeMap::new();
    for (vertex, (_, blocked, _)) in waits.iter().enumerate() {
        groups_of(*blocked).into_iter().flatten().for_each(|group| members.entry(group).or_default().push(vertex));
    }
    let vertices: BTreeMap<Group, usize> = members.keys().copied().zip(waits.len()..).collect();
    let tells_up_to = |actor, sender, address, batch| {
        let batches = Group::Tells(actor, sender, address, 0)..=Group::Tells(actor, sender, address, batch);
        vertices.range(batches).next_back().map(|(_, vertex)| *vertex)
    };
    let of_waits = waits.iter().map(|(node, _, Wait { actor, kind, .. })| {
        let handlers = match *kind {
            WaitKind::Flush { address, batch } => tells_up_to(*actor, *node, address, batch),
            WaitKind::Window => vertices.get(&Group::Window(*actor, *node)).copied(),
            WaitKind::Answer => vertices.get(&Group::Requests(*actor, *node)).copied(),
            WaitKind::Barrier => None,
        };
        handlers.into_iter().chain(vertices.get(&Group::Mailbox(*actor)).copied()).collect()
    });
    let of_groups = members.into_iter().map(|(group, mut successors)| {
        if let Group::Tells(actor, sender, address, batch @ 1..) = group {
            successors.extend(tells_up_to(actor, sender, address, batch - 1));
        }
        successors
    });
    of_waits.chain(of_groups).collect()
}

/// For each vertex, a vertex that identifies its strongly connected component (Kosaraju's algorithm).
fn components(edges: &[Vec<usize>]) -> Vec<usize> {
    let (mut finished, mut is_visited, mut reversed) =
        (Vec::new(), vec![false; edges.len()], vec![vec![]; edges.len()]);
    let mut stack: Vec<(usize, bool)> = (0..edges.len()).map(|vertex| (vertex, false)).collect();
    while let Some((vertex, is_finished)) = stack.pop() {
        if is_finished {
            finished.push(vertex);
        } else if !std::mem::replace(&mut is_visited[vertex], true) {
            stack.push((vertex, true));
            stack.extend(edges[vertex].iter().map(|next| (*next, false)));
            edges[vertex].iter().for_each(|next| reversed[*next].push(vertex));
        }
    }
    let mut component = vec![usize::MAX; edges.len()];
    let mut stack: Vec<(usize, usize)> = finished.into_iter().map(|root| (root, root)).collect();
    while let Some((vertex, root)) = stack.pop() {
        if component[vertex] == usize::MAX {
            component[vertex] = root;
            stack.extend(reversed[vertex].iter().map(|previous| (*previous, root)));
        }
    }
    component
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    /// A handler of a tell in `batch` to `from`, which waits for `to`.
    fn waiting(id: u64, from: ActorId, batch: u64, to: ActorId, kind: WaitKind) -> (Blocked, Wait) {
        let origin = Origin::Tell { link: None, address: 0, batch };
        (Blocked::Handler((NODE, from), origin), Wait { id, node: NODE, actor: to, kind, since_us: id })
    }

    fn flush(batch: u64) -> WaitKind {
        WaitKind::Flush { address: 0, batch }
    }

    fn broken(waits: &[(Blocked, Wait)]) -> Vec<u64> {
        waits_to_break(NODE, &Reports::from([(NODE, waits.to_vec())]))
    }

    #[test]
    fn only_the_wait_that_closes_a_cycle_is_broken() {
        let (outside, first) = (waiting(3, 7, 0, 1, flush(9)), waiting(1, 1, 4, 2, flush(0)));
        assert_eq!(broken(&[first, waiting(2, 2, 0, 1, flush(4)), outside]), [2]);
        assert_eq!(broken(&[first, waiting(2, 2, 0, 1, WaitKind::Window), outside]), [2]);
        assert_eq!(broken(&[first, waiting(2, 2, 0, 1, flush(3)), outside]), [0; 0], "it is of a later batch");
        let request = (Blocked::Handler((NODE, 3), Origin::Ask { link: None }), waiting(0, 0, 0, 1, flush(4)).1);
        assert_eq!(broken(&[first, waiting(2, 2, 0, 3, WaitKind::Answer), request]), [1]);
    }

    #[test]
    fn broken_waits_are_in_cycles_and_leave_none() {
        let in_cycles = |waits: &[(Blocked, Wait)]| {
            let needs = |(_, wait): &(Blocked, Wait), (blocked, _): &(Blocked, Wait)| match (wait.kind, *blocked) {
                (WaitKind::Flush { batch: last, .. }, Blocked::Handler((_, actor), Origin::Tell { batch, .. })) => {
                    actor == wait.actor && batch <= last
                }
                _ => false,
            };
            let returns = |start: &&(Blocked, Wait)| {
                let mut reached = vec![**start];
                waits.iter().any(|_| {
                    reached = waits.iter().filter(|to| reached.iter().any(|from| needs(from, to))).copied().collect();
                    reached.iter().any(|(_, wait)| wait.id == start.1.id)
                })
            };
            waits.iter().filter(returns).map(|(_, wait)| wait.id).collect::<Vec<_>>()
        };
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut pick = || rng.random_range(0..4);
            let mut waits: Vec<_> = (0..7).map(|id| waiting(id, pick(), pick(), pick(), flush(pick()))).collect();
            let (broken, cyclic) = (broken(&waits), in_cycles(&waits));
            assert!(broken.iter().all(|id| cyclic.contains(id)), "seed {seed}");
            waits.retain(|(_, wait)| !broken.contains(&wait.id));
            assert_eq!(in_cycles(&waits), [0; 0], "seed {seed}");
        }
    }
}
