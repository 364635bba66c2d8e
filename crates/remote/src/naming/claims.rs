//! Gives a name to one of its claimants. Until an actor has won, no lookup finds it.
//!
//! The directory decides, if there is one. Otherwise a claimant asks all nodes, and wins if none has a claim while its
//! own is visible. So of two claimants at least one sees the other. The one with the greater node id then yields until
//! the other's claim has ended.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, Addr, Context};
use futures::StreamExt;
use futures::future::BoxFuture;
use starling_core::directory::{Answer, Ask};
use starling_core::ids::NodeId;
use tokio::time::{Instant, sleep, timeout_at};

use crate::actors::{Actors, CONCURRENT_QUERIES, REQUEST_TIMEOUT};
use crate::addr::RemoteAddr;
use crate::error::RegisterError;
use crate::hosting::hosted::HostedActor;
use crate::mailbox::kinds::MailboxSender;
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::{ActorInfo, ClaimState, ToHost};

/// The pause before a claim that is not decided is checked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The longest wait for the outcome of other claims.
const RIVALS_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest wait for the directory to learn that a holder has ended.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Withdraws a claim unless it has won, also if `register` is cancelled.
struct ClaimGuard<'a> {
    actors: &'a Actors,
    hosted: &'a HostedActor,
}

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        if self.hosted.claim() != ClaimState::Won || self.hosted.is_removed() {
            // The directory may have granted a claim whose answer did not come.
            self.actors.withdraw(self.hosted);
        }
    }
}

/// The claims of other nodes to a name.
enum Rivals {
    None,
    Holder(NodeId),
    /// The least id of the nodes whose claims are pending.
    Pending(NodeId),
}

impl Actors {
    /// Registers an actor under a name in the whole cluster. The name is free again when it is
    /// [unregistered](Actors::unregister), when the actor stops, or when this node leaves. While it is registered, the
    /// node keeps the actor alive.
    ///
    /// Of several calls for a name, exactly one succeeds. The actor of a call that fails or is cancelled gets no message
    /// through the name, unless it had won it by then. If the holder's node was lost, the call waits for the end of its
    /// lease, which takes up to 5 s.
    ///
    /// # Errors
    /// [`RegisterError::NameTaken`] if an actor holds the name. Any other error says why the actor cannot have the
    /// name.
    pub async fn register<A: Actor<Context = Context<A>>>(
        &self,
        name: impl Into<String>,
        addr: Addr<A>,
    ) -> Result<RemoteAddr<A>, RegisterError> {
        self.register_mailbox(name.into(), addr).await
    }

    /// As [`register`](Actors::register), for either kind of actor.
    pub(super) async fn register_mailbox<S: MailboxSender>(
        &self,
        name: String,
        addr: S,
    ) -> Result<RemoteAddr<S::Actor>, RegisterError> {
        let deadline = Instant::now() + RIVALS_TIMEOUT;
        self.check_open().map_err(|error| not_known(&name, error.to_string()))?;
        let hosted = loop {
            if let Ok(hosted) = self.table().register(&name, addr.clone(), None)? {
                break hosted;
            }
            self.wait_for_local_rival(&name, deadline).await?;
        };
        let guard = ClaimGuard { actors: self, hosted: &hosted };
        self.claim(&hosted, deadline).await?;
        drop(guard);
        Ok(RemoteAddr::new(self, Some(name), self.node(), hosted.id))
    }

    /// Waits until no actor of this node has or claims the name.
    #[inline(never)]
    fn wait_for_local_rival<'a>(
        &'a self,
        name: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), RegisterError>> {
        Box::pin(async move {
            while let Some(rival) = self.table().holder(name) {
                if rival.has_ended() && !rival.status.is_spawned {
                    self.withdraw(&rival);
                } else if rival.claim() == ClaimState::Won && rival.is_connected() {
                    return Err(taken(name, self.node()));
                } else if Instant::now() >= deadline {
                    return Err(not_known(name, "another actor of this node is claiming it".to_owned()));
                } else {
                    sleep(RETRY_INTERVAL).await;
                }
            }
            Ok(())
        })
    }

    fn withdraw(&self, hosted: &HostedActor) {
        self.table().remove(hosted.id);
        self.release([(hosted.status.name.to_string(), hosted.id)]);
    }

    #[inline(never)]
    fn claim<'a>(&'a self, hosted: &'a HostedActor, deadline: Instant) -> BoxFuture<'a, Result<(), RegisterError>> {
        Box::pin(async move {
            let reported_batches = || self.table().reported_batches.load(Ordering::Acquire);
            loop {
                let batches_before = reported_batches();
                if self.directory().is_some() {
                    self.claim_at_directory(hosted).await?;
                } else {
                    self.claim_at_nodes(hosted, deadline).await?;
                }
                if hosted.is_removed() && *hosted.status.set_end_reason(EndReason::Stopped) == EndReason::NameLost {
                    return Err(not_known(&hosted.status.name, "its holder has changed meanwhile".to_owned()));
                }
                // A report leaves a pending claim out, so the claim is repeated if there has been one meanwhile.
                let mut claim = hosted.claim.lock();
                if reported_batches() == batches_before {
                    *claim = ClaimState::Won;
                    break;
                }
            }
            if let Some(lease) = &hosted.status.lease {
                lease.confirm();
            }
            Ok(())
        })
    }

    async fn claim_at_directory(&self, hosted: &HostedActor) -> Result<(), RegisterError> {
        let name = &hosted.status.name;
        let claim = Ask::Claim { name: name.to_string(), actor: hosted.id, type_name: hosted.type_name.to_owned() };
        match self.ask_for_name(name, claim).await {
            Ok(Answer::Done) => Ok(()),
            Ok(Answer::Taken(node)) => Err(taken(name, node)),
            Ok(Answer::Problem(problem)) | Err(problem) => Err(not_known(name, problem)),
            Ok(other) => Err(not_known(name, format!("unexpected answer of the scheduler's node: {other:?}"))),
        }
    }

    /// Sends the directory a request that needs a free name. The caller may have learned of the holder's end before the
    /// directory has, so the request is repeated for a short time while the holder's own node denies having it.
    ///
    /// # Errors
    /// As [`Actors::ask_directory`].
    #[doc(hidden)]
    pub async fn ask_for_name(&self, name: &str, request: Ask) -> Result<Answer, String> {
        let mut deadline = None;
        loop {
            let answer = self.ask_directory(request.clone()).await?;
            let Answer::Taken(node) = answer else { return Ok(answer) };
            // An actor that has failed permanently has no node that could deny having the name.
            if node == NodeId::default() {
                return Ok(answer);
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + RELEASE_TIMEOUT);
            if Instant::now() >= deadline || timeout_at(deadline, self.may_hold(node, name)).await.unwrap_or(true) {
                return Ok(answer);
            }
            sleep(RELEASE_POLL_INTERVAL).await;
        }
    }

    async fn may_hold(&self, node: NodeId, name: &str) -> bool {
        if node == self.node() {
            return self.named(name).is_some();
        }
        let ask = self.ask_node::<Option<ActorInfo>>(node, |ask| ToHost::WhoIs { ask, name });
        self.is_member(node) && ask.await.1 != Ok(None)
    }

    async fn claim_at_nodes(&self, hosted: &HostedActor, deadline: Instant) -> Result<(), RegisterError> {
        let name = &hosted.status.name;
        loop {
            let next_state = match self.find_rivals(name).await {
                Rivals::Holder(node) => return Err(taken(name, node)),
                Rivals::None if hosted.claim() == ClaimState::Pending => return Ok(()),
                Rivals::Pending(node) if node < self.node() => ClaimState::Yielding,
                Rivals::None | Rivals::Pending(_) => ClaimState::Pending,
            };
            if Instant::now() >= deadline {
                return Err(not_known(name, "the claim of another node has not been decided".to_owned()));
            }
            *hosted.claim.lock() = next_state;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn find_rivals(&self, name: &str) -> Rivals {
        let ask = async |node| (node, self.ask_for_claim(node, name).await);
        let requests: Vec<_> = self.remote_hosts().into_iter().map(ask).collect();
        let mut answers = futures::stream::iter(requests).buffer_unordered(CONCURRENT_QUERIES);
        let mut pending = Vec::new();
        while let Some((node, claim)) = answers.next().await {
            match claim {
                Some(ClaimState::Won) => return Rivals::Holder(node),
                Some(ClaimState::Pending) => pending.push(node),
                Some(ClaimState::Yielding) | None => {}
            }
        }
        pending.into_iter().min().map_or(Rivals::None, Rivals::Pending)
    }

    /// `None` also if the node does not answer, since its holder could not be reached anyway.
    async fn ask_for_claim(&self, node: NodeId, name: &str) -> Option<ClaimState> {
        let peer = self.peer(node);
        let answer = timeout_at(Instant::now() + REQUEST_TIMEOUT, peer.request(|ask| ToHost::Claim { ask, name }));
        answer.await.ok()?.ok()?
    }
}

fn taken(name: &str, node: NodeId) -> RegisterError {
    RegisterError::NameTaken { name: name.to_owned(), node }
}

fn not_known(name: &str, problem: String) -> RegisterError {
    RegisterError::NotKnown { name: name.to_owned(), problem }
}
