//! Handles the events of the mesh, and serves the links that other nodes open.

use std::cmp::Reverse;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_client::{NodeClient, PythonHandler, SecretRef};
use starling_core::directory::LISTED_MAX;
use starling_core::ids::{JobId, TaskId};
use starling_remote::Actors;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Budget, DownReason, Link, LogLimit, Mesh, MeshEvent, Offence, PREVIOUS_RELEASE, Role};
use tokio::sync::{Notify, mpsc, oneshot};

use super::leadership::LeaderInboxes;
use super::profiler::Profiler;
use super::quorum_member::QuorumMember;
use super::registry_actor::{self, Locator};
use super::snapshots::SnapshotServer;
use super::vitals::VitalsServer;
use super::worker_actor::WorkerInput;
use super::{coordination_actor, directory_actor, mesh_transport, retirement, scheduler_actor};
use starling_link::background::spawn;
use starling_link::{
    Hello, Leaders, LinkRefusal, NodeLog, Welcome, encode_one, member_may_lead, printed_address, question,
};

/// The maximum size of a link's first message. A worker's hello lists its tasks; this fits tens of thousands.
const HELLO_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The rate-limit cost of a profile, in requests.
const PROFILE_COST: usize = 40;

/// The largest number of running tasks in an answer.
const RUNNING_TASKS_MAX: usize = 16;

/// The handles that a node needs to serve incoming links.
#[derive(Clone)]
pub(crate) struct LinkAcceptor {
    pub(crate) mesh: Mesh,
    pub(crate) registry: Locator,
    pub(crate) leaders: Leaders,
    pub(crate) quorum_member: Option<QuorumMember>,
    /// The inboxes of the leader's actors, on a node that may lead.
    pub(crate) inboxes: Option<LeaderInboxes>,
    pub(crate) actors: Actors,
    pub(crate) snapshots: Arc<SnapshotServer>,
    #[cfg(feature = "entities")]
    pub(crate) entities: Option<starling_entities::embed::EntityService>,
    pub(crate) profiler: Arc<Profiler>,
    pub(crate) name: String,
    pub(crate) vitals: VitalsServer,
    pub(crate) node_client: Weak<NodeClient>,
    /// Set when the worker starts.
    pub(crate) worker: Arc<OnceLock<Inbox<WorkerInput>>>,
    /// Notified when the whole cluster is retired.
    pub(crate) retirement_requested: Arc<Notify>,
}

impl LinkAcceptor {
    /// Handles the events of the mesh until it ends.
    pub(crate) async fn watch(self, mut events: mpsc::Receiver<MeshEvent>) {
        let mut members_changed = false;
        let mut refusal_log_limit = LogLimit::default();
        while let Some(event) = events.recv().await {
            members_changed |= matches!(event, MeshEvent::MemberUp(_) | MeshEvent::MemberDown { .. });
            match event {
                MeshEvent::MemberUp(member) => {
                    tracing::info!(node = %member.node, name = %member.info.name, role = ?member.info.role, "member up");
                    self.leaders.on_member_up(&member);
                    if member.info.role != Role::Client {
                        self.registry.inbox.push(registry_actor::RegistryInput::NodeUp(member.node));
                    }
                }
                MeshEvent::MemberDown { node, reason } => {
                    tracing::info!(%node, ?reason, "member down");
                    self.leaders.on_member_down(node, reason);
                    if let Some(quorum_member) = &self.quorum_member {
                        quorum_member.quorum.on_member_down(node);
                    }
                    self.registry.inbox.push(registry_actor::RegistryInput::NodeDown(node));
                    if let Some(inboxes) = &self.inboxes {
                        // A node that has come back already may have names again.
                        let has_left = self.mesh.has_left(node);
                        inboxes.directory.push(directory_actor::DirectoryInput::NodeDown { node, has_left });
                        let is_gone = reason == DownReason::Left || self.mesh.has_ended(node);
                        inboxes.scheduler.push(scheduler_actor::SchedulerInput::NodeDown { node, is_gone });
                        // A lease is released early only if the node announced that it leaves. Otherwise it expires.
                        if reason == DownReason::Left {
                            inboxes.coordination.push(coordination_actor::CoordinationInput::NodeLeft(node));
                        }
                    }
                }
                MeshEvent::Link { link, hello } => drop(spawn(self.clone().accept(link, hello))),
                MeshEvent::OutdatedLink(link) => drop(spawn(refuse_outdated(link))),
                MeshEvent::Refused { addr, refusal } => {
                    if let Some(omitted) = refusal_log_limit.allow(Instant::now()) {
                        tracing::warn!(%addr, %refusal, omitted, "a peer was not admitted");
                    }
                }
            }
            // This reads all members, so it runs once per batch of events.
            if events.is_empty()
                && std::mem::take(&mut members_changed)
                && let Some(quorum_member) = &self.quorum_member
            {
                quorum_member.report_candidates();
            }
        }
    }

    /// Answers the first message of a link, and serves the link until it is closed.
    async fn accept(self, link: Link, hello: Bytes) {
        // A leader notices the loss of its quorum with a delay, during which its actors would accept links and then
        // drop them.
        let has_leader_lease =
            self.quorum_member.as_ref().is_some_and(|member| member.quorum.has_leader_lease().is_some());
        let directory = self.inboxes.as_ref().map(|inboxes| inboxes.directory.clone());
        let leader_inboxes = self.inboxes.filter(|inboxes| has_leader_lease && inboxes.term.borrow().is_some());
        let hello = decode_hello(hello);
        let refusal = match (hello.and_then(|hello| hello.check_opener(&link).map(|()| hello)), leader_inboxes) {
            (Ok(Hello::Registry), _) => return registry_actor::serve(link, self.registry.inbox).await,
            (Ok(Hello::Actors), _) => return self.actors.serve(link).await,
            (Ok(Hello::Snapshots), _) => return Box::pin(self.snapshots.serve(link)).await,
            (Ok(Hello::AcceptSnapshot { name }), _) => {
                return question::answer(link, self.snapshots.accept(&name)).await;
            }
            (Ok(Hello::RestoreActor { name }), inboxes) => {
                let restored = async { directory_actor::restore(&inboxes?.directory, name).await };
                return question::answer(link, restored).await;
            }
            (Ok(Hello::ReleaseVotes { nodes }), _) => {
                #[cfg(feature = "entities")]
                if let Some(entities) = self.entities.as_ref().filter(|_| nodes.contains(&self.mesh.node())) {
                    entities.pause_before_new_leader(None).await;
                }
                let release = retirement::release_votes(&self.mesh, self.quorum_member.as_ref(), nodes);
                return question::answer(link, release).await;
            }
            (Ok(Hello::AllowVotes { nodes }), _) => {
                self.quorum_member.inspect(|member| member.quorum.allow_votes(&nodes));
                return question::answer(link, async {}).await;
            }
            (Ok(Hello::Retire), _) => {
                self.retirement_requested.notify_one();
                // The link closes with the mesh.
                return question::answer(link, std::future::pending::<()>()).await;
            }
            (Ok(Hello::DefaultRoutes), _) => {
                return question::answer(link, async { printed_address::default_route_ips() }).await;
            }
            (Ok(Hello::RunningTasks { job }), _) => {
                return question::answer(link, longest_running(self.worker.get(), job)).await;
            }
            (Ok(Hello::ActorMetrics), _) => {
                let metrics = tokio::task::spawn_blocking(move || self.actors.busiest_metrics(LISTED_MAX));
                return question::answer(link, async { metrics.await.unwrap_or_default() }).await;
            }
            (Ok(Hello::ActorSeries), _) => {
                let series =
                    async { tokio::task::spawn_blocking(move || self.actors.series()).await.unwrap_or_default() };
                return question::answer(link, series).await;
            }
            (Ok(Hello::ActorCounts), inboxes) => {
                return question::answer(link, async { directory_actor::counts(&inboxes?.directory).await }).await;
            }
            (Ok(Hello::Leads { term }), _) => return self.leaders.observe_claim(&self.mesh, term, link.peer),
            (Ok(Hello::LeaseHolders { term, nodes }), _) => {
                if let Some(directory) = directory.filter(|_| member_may_lead(&self.mesh, link.peer)) {
                    directory.extend_when_free([directory_actor::DirectoryInput::LeaseHolders { term, nodes }]).await;
                }
                return question::answer(link, async {}).await;
            }
            (Ok(Hello::Status), _) => {
                let quorum_member = self.quorum_member.as_ref();
                let status = super::status::query_status(&self.mesh, &self.name, &self.leaders, quorum_member);
                #[cfg(feature = "entities")]
                let status = async {
                    match &self.entities {
                        Some(service) => super::entities::with_clock_skews(status.await, service.entities()),
                        None => status.await,
                    }
                };
                return question::answer(link, status).await;
            }
            (Ok(Hello::Commits), _) => {
                let is_stalled = self.quorum_member.is_some_and(|member| member.quorum.view().borrow().is_stalled);
                return question::answer(link, async { has_leader_lease && !is_stalled }).await;
            }
            (Ok(Hello::Data), _) => {
                return question::answer(link, async { self.registry.locations.report(&self.mesh) }).await;
            }
            (Ok(Hello::WhoHas { task, attempt }), _) => {
                let holders = async { self.registry.locations.read().who_has_try(task, attempt) };
                return question::answer(link, holders).await;
            }
            (Ok(Hello::Dashboard), _) => {
                // A relay with a ticket could name a different ticket, whose token would outlive the relay's own.
                let dashboard = self.node_client.upgrade().filter(|_| !link.is_relayed_by_ticket());
                let address = dashboard.and_then(|node| Some(node.dashboard().get()?.address_for(link.ticket())));
                return question::answer(link, async { address }).await;
            }
            (Ok(Hello::Access), _) => return question::answer(link, async { self.mesh.access_report() }).await,
            (Ok(Hello::Vitals), _) => return self.vitals.answer(link).await,
            (Ok(Hello::Python), _) => return PythonHandler::serve(link, &self.node_client).await,
            (Ok(Hello::Secret { id }), _) => return SecretRef::serve(link, id).await,
            (Ok(Hello::Log { lines_max }), _) => {
                return question::answer(link, async { NodeLog::last_lines(lines_max) }).await;
            }
            (Ok(Hello::Profile { ms }), _) => {
                link.rx.account().spend(Budget::Requests, PROFILE_COST).await;
                return question::answer(link, self.profiler.profile(Duration::from_millis(ms.into()))).await;
            }
            (Ok(Hello::Quorum), _)
                if let Some(quorum_member) = &self.quorum_member
                    && member_may_lead(&self.mesh, link.peer) =>
            {
                return mesh_transport::serve(link, quorum_member.quorum.clone()).await;
            }
            (Ok(Hello::Worker { info, kinds }), Some(inboxes)) => {
                if info.node == link.peer {
                    return scheduler_actor::serve_worker(link, info, kinds, None, &self.mesh, inboxes.scheduler).await;
                }
                LinkRefusal::BadHello
            }
            (Ok(Hello::WorkerOfBuild { info, kinds, build }), Some(inboxes)) => {
                if info.node == link.peer {
                    let build = Some(build);
                    return scheduler_actor::serve_worker(link, info, kinds, build, &self.mesh, inboxes.scheduler)
                        .await;
                }
                LinkRefusal::BadHello
            }
            (Ok(Hello::Client { name }), Some(inboxes)) => {
                return scheduler_actor::serve_client(link, name, inboxes.scheduler).await;
            }
            (Ok(Hello::Session { session, is_new }), Some(inboxes)) => {
                return coordination_actor::serve(link, session, is_new, inboxes.coordination).await;
            }
            (Ok(Hello::Directory), Some(inboxes)) => return directory_actor::serve(link, inboxes.directory).await,
            #[cfg(feature = "entities")]
            (Ok(Hello::Entities), _) if let Some(entities) = &self.entities => {
                return entities.serve_calls(super::entities::connection(link));
            }
            #[cfg(feature = "entities")]
            (Ok(Hello::EntitySession), Some(inboxes)) if let Some(entities) = &self.entities => {
                let (term, peer) = (inboxes.term.borrow().unwrap_or_default(), link.peer);
                return super::entities::welcome(link, term).await.map_or((), |it| entities.serve_session(peer, it));
            }
            #[cfg(feature = "entities")]
            (Ok(Hello::EntityAdmin), Some(inboxes)) if let Some(entities) = &self.entities => {
                let term = inboxes.term.borrow().unwrap_or_default();
                return super::entities::welcome(link, term).await.map_or((), |it| entities.serve_admin(it));
            }
            (Ok(Hello::Backup), Some(inboxes)) if let Some(quorum_member) = &self.quorum_member => {
                let term = inboxes.term.borrow().unwrap_or_default();
                let serving = super::backup::serve(
                    link,
                    term,
                    quorum_member.quorum.clone(),
                    #[cfg(feature = "entities")]
                    self.entities.as_ref().map(|service| service.entities().admin()),
                );
                return Box::pin(serving).await.unwrap_or_default();
            }
            (Ok(Hello::EntityOverview), _) => {
                #[cfg(feature = "entities")]
                let overview = || self.entities.as_ref()?.overview();
                #[cfg(not(feature = "entities"))]
                let overview = || None::<starling_core::protocol::EntityOverview>;
                return question::answer(link, async { overview() }).await;
            }
            (Ok(Hello::EntitySession | Hello::EntityAdmin), Some(_)) => LinkRefusal::KeepsNothing(format!(
                "the leader {:?} was built without the feature `entities`: every leader-eligible node needs it",
                self.name
            )),
            (Ok(_), _) => {
                let leader = self.quorum_member.and_then(|member| member.leader()).or_else(|| self.leaders.known());
                LinkRefusal::NotScheduler { leader: leader.filter(|(_, node)| *node != self.mesh.node()) }
            }
            (Err(refusal), _) => refusal,
        };
        match &refusal {
            LinkRefusal::NotScheduler { .. } => {
                tracing::debug!(peer = %link.peer, "redirected a peer to the scheduler")
            }
            LinkRefusal::BadHello => link.rx.account().report(Offence::Malformed, &refusal),
            refusal => link.rx.account().report(Offence::Refused, refusal),
        }
        send_refusal(link, refusal).await;
    }
}

/// Tells a peer of an old release what its user has to do.
async fn refuse_outdated(link: Link) {
    let reason = format!(
        "this node or client speaks protocol version {}, which is too old for the cluster: upgrade it to \
         {PREVIOUS_RELEASE} first",
        link.protocol()
    );
    send_refusal(link, LinkRefusal::NotAllowed(reason)).await;
}

async fn send_refusal(link: Link, refusal: LinkRefusal) {
    if let Ok(frame) = encode_one(&Welcome::Refused(refusal)) {
        // An error means that the peer has gone.
        let _ = link.tx.send(frame).await;
    }
}

/// The answer to [`Hello::RunningTasks`].
async fn longest_running(worker: Option<&Inbox<WorkerInput>>, job: JobId) -> Vec<(TaskId, u64)> {
    let Some(worker) = worker else { return Vec::new() };
    let (answer, answer_rx) = oneshot::channel();
    worker.push(WorkerInput::RunningTimes(answer));
    let mut times = answer_rx.await.unwrap_or_default();
    times.retain(|(task, _)| task.job == job);
    times.sort_by_key(|(_, time)| Reverse(*time));
    times.into_iter().take(RUNNING_TASKS_MAX).map(|(task, time)| (task, time.as_micros() as u64)).collect()
}

/// Decodes the first frame of a link and drops it, since the link may last long.
fn decode_hello(frame: Bytes) -> Result<Hello, LinkRefusal> {
    let hello = (frame.len() <= HELLO_BYTES_MAX).then(|| postcard::from_bytes(&frame).ok());
    hello.flatten().ok_or(LinkRefusal::BadHello)
}
