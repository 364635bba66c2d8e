//! Groups of actors that get the same messages: [`Group`].

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use actix::Actor;
use futures::StreamExt;
use futures::stream::{self, BoxStream, FuturesUnordered};
use starling_core::ids::NodeId;

use crate::actors::{Actors, CONCURRENT_QUERIES};
use crate::addr::RemoteAddr;
use crate::error::RemoteError;
use crate::links::peer::RemotePeer;
use crate::mailbox::delivery::Accepts;
use crate::protocol::message::RemoteMessage;
use crate::protocol::wire::{ActorId, ActorInfo, ToHost};

/// The id in an address that stands for the unknown members of a node.
const NO_ACTOR: ActorId = 0;

/// The actors of type `A`, on all nodes, that have joined a group.
#[doc(alias("pg", "process group"))]
pub struct Group<A> {
    actors: Actors,
    name: String,
    actor: PhantomData<fn() -> A>,
}

impl<A> Clone for Group<A> {
    fn clone(&self) -> Group<A> {
        Group { actors: self.actors.clone(), name: self.name.clone(), actor: PhantomData }
    }
}

impl<A: Actor> Group<A> {
    pub(crate) fn new(actors: Actors, name: String) -> Group<A> {
        Group { actors, name, actor: PhantomData }
    }

    /// The current members, those of this node first. The call asks every node, so keep the result while it is recent
    /// enough. Members of other types are left out, and so are those of nodes that do not answer within 5 s.
    pub async fn members(&self) -> Vec<RemoteAddr<A>> {
        let (mut lists, mut members) = (list_members(&self.actors, &self.name), Vec::new());
        while let Some(list) = lists.next().await {
            if let Some(problem) = &list.problem {
                tracing::warn!(group = self.name, node = %list.node, problem, "a node did not list all its members");
            }
            members.extend(self.addresses(&list));
        }
        members.sort_by_cached_key(|member| self.sort_key(member));
        members
    }

    /// Queues the message for each current member, as [`RemoteAddr::tell`] does. A member with a full window, or a node
    /// that does not answer, delays the return of this call, but not the message to any other member.
    pub async fn broadcast<M: RemoteMessage + Clone>(&self, message: M) -> Broadcast<A>
    where
        A: Accepts<M>,
    {
        let mut broadcast = Broadcast { reached: Vec::new(), failed: Vec::new() };
        let mut lists = list_members(&self.actors, &self.name).fuse();
        let (mut tells, mut links) = (FuturesUnordered::new(), Vec::new());
        loop {
            tokio::select! {
                Some(list) = lists.next() => {
                    for member in self.addresses(&list) {
                        let message = message.clone();
                        tells.push(async move { (member.tell(message).await, member) });
                    }
                    let MemberList { node, problem, link, .. } = list;
                    if let Some(reason) = problem {
                        let error = RemoteError::MembersUnknown { group: self.name.clone(), node, reason };
                        broadcast.failed.push((RemoteAddr::new(&self.actors, None, node, NO_ACTOR), error));
                    }
                    links.push(link);
                }
                Some((outcome, member)) = tells.next() => match outcome {
                    Ok(()) => broadcast.reached.push(member),
                    Err(error) => broadcast.failed.push((member, error)),
                },
                else => break,
            }
        }
        broadcast.reached.sort_by_cached_key(|member| self.sort_key(member));
        broadcast.failed.sort_by_cached_key(|(member, _)| self.sort_key(member));
        broadcast
    }

    fn addresses(&self, list: &MemberList) -> Vec<RemoteAddr<A>> {
        let of_type = list.members.iter().filter(|member| member.type_name == std::any::type_name::<A>());
        of_type.map(|member| RemoteAddr::new(&self.actors, None, list.node, member.actor)).collect()
    }

    fn sort_key(&self, member: &RemoteAddr<A>) -> (bool, (NodeId, ActorId)) {
        (member.node() != self.actors.node(), member.location())
    }
}

/// The members of a group on one node.
struct MemberList {
    node: NodeId,
    members: Vec<ActorInfo>,
    /// The reason why the node may have further members.
    problem: Option<String>,
    /// The link on which the node has listed members. It is kept open for messages to them.
    link: Option<Arc<RemotePeer>>,
}

/// Asks all nodes for their members of a group, and yields the lists as they arrive.
#[inline(never)]
fn list_members<'a>(actors: &'a Actors, group: &'a str) -> BoxStream<'a, MemberList> {
    let members = actors.local_members(group).iter().map(|hosted| hosted.info()).collect();
    let local = MemberList { node: actors.node(), members, problem: None, link: None };
    let remote = stream::iter(actors.remote_hosts()).map(move |node| ask_for_members(actors, group, node));
    stream::iter([local]).chain(remote.buffer_unordered(CONCURRENT_QUERIES)).boxed()
}

async fn ask_for_members(actors: &Actors, group: &str, node: NodeId) -> MemberList {
    let link = actors.peer(node);
    match actors.ask_node::<Vec<ActorInfo>>(node, |ask| ToHost::Group { ask, name: group }).await.1 {
        Ok(members) => MemberList { node, link: (!members.is_empty()).then_some(link), members, problem: None },
        Err(problem) => MemberList { node, members: Vec::new(), problem: Some(problem), link: None },
    }
}

impl<A> fmt::Debug for Group<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({})", self.name)
    }
}

/// The outcome of a message to a group.
#[derive(Debug)]
pub struct Broadcast<A: Actor> {
    /// The members that the message is queued for.
    pub reached: Vec<RemoteAddr<A>>,
    /// The members that could not get the message, with the reasons. A node that did not list its members has one entry,
    /// with [`RemoteError::MembersUnknown`] and an address that has that node but leads to no actor.
    pub failed: Vec<(RemoteAddr<A>, RemoteError)>,
}
