//! Delivers membership changes and inbound links to the mesh's owner through one bounded queue.
//!
//! Membership events are computed as the diff between the last reported view and the current one. A slow consumer thus
//! costs no memory and misses no member, though it may miss that a member left and rejoined in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_core::ids::NodeId;
use tokio::sync::{mpsc, watch};

use super::shared::MembersView;
use super::{DownReason, Member, MeshEvent};

/// Sends events until the receiver is dropped. No events are sent about this node, `me`.
pub(crate) async fn forward_events(
    mut view: watch::Receiver<Arc<MembersView>>,
    mut inbound_events: mpsc::Receiver<MeshEvent>,
    events: mpsc::Sender<MeshEvent>,
    me: NodeId,
) {
    let mut reported = BTreeMap::new();
    let mut last_view = Arc::default();
    loop {
        let arrival = tokio::select! {
            changed = view.changed() => match changed {
                Ok(()) => None,
                Err(_) => return,
            },
            arrival = inbound_events.recv() => match arrival {
                Some(arrival) => Some(arrival),
                None => return,
            },
            () = events.closed() => return,
        };
        let current = view.borrow_and_update().clone();
        let changes =
            if Arc::ptr_eq(&current, &last_view) { Vec::new() } else { diff_members(&mut reported, &current, me) };
        last_view = current;
        for event in changes.into_iter().chain(arrival) {
            if events.send(event).await.is_err() {
                return;
            }
        }
    }
}

/// The events that lead from the reported members to the current ones.
fn diff_members(reported: &mut BTreeMap<NodeId, Arc<Member>>, current: &MembersView, me: NodeId) -> Vec<MeshEvent> {
    let removed: Vec<_> = reported.keys().filter(|node| !current.members.contains_key(node)).copied().collect();
    let mut events = Vec::new();
    for node in removed {
        reported.remove(&node);
        let reason = current.down.get(&node).map_or(DownReason::Silent, |down| down.reason);
        events.push(MeshEvent::MemberDown { node, reason });
    }
    for (node, member) in &current.members {
        if *node != me && reported.get(node) != Some(member) {
            reported.insert(*node, member.clone());
            events.push(MeshEvent::MemberUp(Member::clone(member)));
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::shared::DownRecord;
    use crate::mesh::{MemberInfo, Role};

    fn member(id: u8, incarnation: u64) -> (NodeId, Member) {
        let node = NodeId([id; 32]);
        let info = MemberInfo { name: format!("node {id}"), role: Role::Worker, room: 0, keeps: false };
        (node, Member { node, info, addrs: Vec::new(), incarnation })
    }

    fn reported(
        reported: &mut BTreeMap<NodeId, Arc<Member>>,
        members: &[(NodeId, Member)],
        down: &[(u8, DownReason)],
    ) -> String {
        let members = members.iter().map(|(node, member)| (*node, Arc::new(member.clone()))).collect();
        let down =
            down.iter().map(|(id, reason)| (NodeId([*id; 32]), DownRecord { reason: *reason, has_ended: false }));
        let down = down.collect();
        let events = diff_members(reported, &MembersView { members, down }, NodeId([1; 32]));
        let descriptions = events.iter().map(|event| match event {
            MeshEvent::MemberUp(member) => format!("+{}@{}", member.node.0[0], member.incarnation),
            MeshEvent::MemberDown { node, reason } => format!("-{} {reason:?}", node.0[0]),
            other => panic!("unexpected {other:?}"),
        });
        descriptions.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn each_change_is_reported_once_except_for_this_node() {
        let mut state = BTreeMap::new();
        assert_eq!(reported(&mut state, &[member(1, 1), member(2, 1)], &[]), "+2@1");
        assert_eq!(reported(&mut state, &[member(1, 2), member(2, 1)], &[]), "");
        assert_eq!(reported(&mut state, &[member(1, 1), member(2, 5), member(3, 1)], &[]), "+2@5, +3@1");
        assert_eq!(reported(&mut state, &[member(3, 1)], &[(2, DownReason::Left)]), "-2 Left");
        assert_eq!(reported(&mut state, &[], &[]), "-3 Silent");
    }
}
