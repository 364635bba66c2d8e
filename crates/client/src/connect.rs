//! The client's connection to the scheduler, with reconnection after a failover. It uses the client's own mesh, or the
//! node's mesh if the client serves that node's tasks.

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use starling_core::directory::NodeInfo;
use starling_core::ids::{JobId, KindId, NodeId, Term};
use starling_core::protocol::{ClientMessage, ClientReply, V16};
use starling_core::wire::{FromClient, KindInfo, ToClient};
use starling_remote::Actors;
use starling_runtime::command::command_name;
use starling_runtime::mesh::{Access, Link, LinkSender, Mesh, MeshError, MeshEvent, Multiaddr};
use starling_runtime::task::{ClientError, Tasks, this_build};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::client_secrets::SecretRef;
use super::cluster_error::ClusterError;
use super::job::{Connection, EmbeddedNodes, JobClient, NO_JOB};
use starling_link::background::spawn;
use starling_link::{
    DirectoryLink, Hello, LeaderRoute, Leaders, LinkRefusal, MessageReceiver, Welcome, frame_with, no_leader_reason,
    remote_actors,
};

/// The timeout for the scheduler to open a job.
const JOB_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for finding the scheduler after joining a mesh.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of [`ConnectOptions::patience`](crate::ConnectOptions::patience).
pub const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Who owns the client's mesh.
pub(crate) enum MeshOwnership {
    /// The client owns the mesh. The mesh and any embedded nodes shut down with the client.
    Owned { events: mpsc::Receiver<MeshEvent>, nodes: Option<Box<dyn EmbeddedNodes>> },
    /// The mesh belongs to the node that the client runs on. `has_worker` is true if that node runs tasks.
    Shared { has_worker: bool },
}

/// Joins the first of these addresses that answers, and opens a job at the scheduler.
pub(crate) async fn connect(
    mesh: &Mesh,
    ownership: MeshOwnership,
    addrs: &[Multiaddr],
    name: String,
    search_timeout: Duration,
) -> Result<Arc<JobClient>, ClusterError> {
    let mut first_error = None;
    for addr in addrs {
        match mesh.join(addr).await {
            Ok(_) => {
                first_error = None;
                break;
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    if let Some(error) = first_error {
        return Err(error.into());
    }
    let joined_addrs = addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let (leaders, actors) = (Leaders::new(), remote_actors(mesh)?);
    let info = NodeInfo { name: name.clone(), ..NodeInfo::default() };
    actors.set_directory(Arc::new(DirectoryLink::new(mesh, &leaders, info, None)));
    open_client(mesh, &leaders, &actors, ownership, joined_addrs, name, search_timeout).await
}

/// Opens a job at the scheduler and returns its client. `joined_addrs` is for error messages, and empty on a node.
pub(super) async fn open_client(
    mesh: &Mesh,
    leaders: &Leaders,
    actors: &Actors,
    ownership: MeshOwnership,
    joined_addrs: String,
    name: String,
    search_timeout: Duration,
) -> Result<Arc<JobClient>, ClusterError> {
    let hello = Hello::Client { name: name.clone() };
    let (scheduler_link, kinds) = match leaders.open(mesh, &hello, SCHEDULER_TIMEOUT).await {
        Ok(Some((link, Welcome::Client { kinds, term, .. }))) => (SchedulerLink::new(link, term), kinds),
        Ok(Some((_, Welcome::Refused(refusal)))) => return Err(refusal.into()),
        Ok(Some((_, Welcome::Worker { .. } | Welcome::Session { .. } | Welcome::Directory { .. }))) => {
            return Err(LinkRefusal::BadHello.into());
        }
        not_found => return Err(no_scheduler_error(mesh, &joined_addrs, not_found.err()).await),
    };
    let lost = |reason: String| ClientError::SchedulerLost(reason);
    let mut scheduler_link = scheduler_link;
    let for_tasks = matches!(ownership, MeshOwnership::Shared { .. });
    // The node's worker has all of the program's functions, even if it has not registered yet.
    let has_worker = matches!(ownership, MeshOwnership::Shared { has_worker: true });
    let kinds = scheduler_link.declare_functions(mesh, kinds, |_| has_worker).await.map_err(lost)?;
    if for_tasks {
        scheduler_link.send(FromClient::ForTasks).await.map_err(lost)?;
    }
    let open = FromClient::OpenJob { name: name.clone(), token: 0 };
    let (job, early_messages) = scheduler_link.open_job(mesh, open).await.map_err(lost)?;

    let client =
        JobClient::new(job, mesh.clone(), actors.clone(), kinds, matches!(ownership, MeshOwnership::Owned { .. }));
    client.handle(early_messages);
    let route =
        LeaderRoute { mesh: mesh.clone(), leaders: leaders.clone(), search_timeout, runtime: Handle::current() };
    let job_link = JobLink { client: Arc::downgrade(&client), route: route.clone(), job, name, for_tasks, has_worker };
    let mut tasks = vec![spawn(fail_on_panic(Arc::downgrade(&client), job_link.run(scheduler_link).boxed()))];
    let nodes = match ownership {
        MeshOwnership::Owned { events, nodes } => {
            tasks.push(spawn(fail_on_invalid_ticket(Arc::downgrade(&client), mesh.clone())));
            tasks.push(spawn(handle_mesh_events(mesh.clone(), events, leaders.clone())));
            nodes
        }
        MeshOwnership::Shared { .. } => None,
    };
    client.set_connection(Connection { tasks, nodes, route });
    Ok(client)
}

/// Fails all of the client's futures if the link task panics. Otherwise they would hang.
async fn fail_on_panic(client: Weak<JobClient>, work: BoxFuture<'static, ()>) {
    if AssertUnwindSafe(work).catch_unwind().await.is_err()
        && let Some(client) = client.upgrade()
    {
        client.fail_all("the client's connection task panicked, which is a bug");
    }
}

/// Fails all futures of the client when its ticket has expired or is revoked.
async fn fail_on_invalid_ticket(client: Weak<JobClient>, mesh: Mesh) {
    let refusal = mesh.dismissed().await;
    if let Some(client) = client.upgrade() {
        client.fail_all(&refusal.to_string());
    }
}

/// The error of a client that has found no scheduler. `error` is the error of its search, if there was one.
async fn no_scheduler_error(mesh: &Mesh, joined_addrs: &str, error: Option<MeshError>) -> ClusterError {
    let reason = match (no_leader_reason(mesh).await, error) {
        (Some(reason), _) => reason,
        (None, Some(error)) => return error.into(),
        (None, None) => format!("its mesh has no scheduler: start one with `{} --role scheduler`", command_name()),
    };
    ClusterError::NoScheduler(if joined_addrs.is_empty() {
        reason
    } else {
        format!("connected to {joined_addrs}, but {reason}")
    })
}

/// A link to the scheduler.
struct SchedulerLink {
    peer: NodeId,
    protocol: u32,
    term: Term,
    tx: LinkSender,
    messages: MessageReceiver<ClientReply>,
}

impl SchedulerLink {
    fn new(link: Link, term: Term) -> SchedulerLink {
        let protocol = link.protocol();
        let messages = MessageReceiver::new(link.rx, term);
        SchedulerLink { peer: link.peer, protocol, term, tx: link.tx, messages }
    }

    async fn send(&self, message: impl Into<ClientMessage>) -> Result<(), String> {
        let frame = frame_with(self.term, &message.into()).map_err(|error| error.to_string())?;
        self.tx.send(frame).await.map_err(|error| error.to_string())
    }

    /// Declares the program's build, and those of its functions that the scheduler has not `listed` and for which a
    /// worker is expected. Returns all functions that the scheduler then accepts.
    async fn declare_functions(
        &self,
        mesh: &Mesh,
        listed: Vec<KindInfo>,
        is_expected: impl Fn(KindId) -> bool,
    ) -> Result<HashSet<KindId>, String> {
        let mut accepted: HashSet<KindId> = listed.into_iter().map(|info| info.kind).collect();
        if mesh.access() != Access::Viewer {
            if self.protocol >= V16
                && let Some(build) = this_build().await
            {
                self.send(ClientMessage::DeclareBuild { build: Arc::new(build.clone()) }).await?;
            }
            let mut kinds = Tasks::linked().infos();
            kinds.retain(|info| is_expected(info.kind) && accepted.insert(info.kind));
            if !kinds.is_empty() {
                self.send(ClientMessage::DeclareFunctions { kinds }).await?;
            }
        }
        Ok(accepted)
    }

    /// Opens or resumes a job. Returns the job id, and the worker updates that arrived before the reply. A viewer has
    /// no job, so it sends an empty request to trigger these updates.
    async fn open_job(&mut self, mesh: &Mesh, message: FromClient) -> Result<(JobId, Vec<ClientReply>), String> {
        let is_viewer = mesh.access() == Access::Viewer;
        self.send(if is_viewer { FromClient::WhoHas { token: 0, tasks: Vec::new() } } else { message }).await?;
        let opened = timeout(JOB_TIMEOUT, wait_for_job_opened(&mut self.messages, self.peer)).await.ok().flatten();
        opened.ok_or_else(|| "it did not open a job".to_owned())
    }
}

/// Keeps a client's job linked to the current scheduler.
struct JobLink {
    client: Weak<JobClient>,
    route: LeaderRoute,
    job: JobId,
    name: String,
    /// True for the client that the tasks of a node share.
    for_tasks: bool,
    /// True if the client's node runs tasks.
    has_worker: bool,
}

impl JobLink {
    /// Serves the link and reconnects, until the client is dropped or no scheduler is found.
    async fn run(self, mut scheduler_link: SchedulerLink) {
        loop {
            let Some(reason) = self.serve(scheduler_link).await else { return };
            // A node warns by itself, if its scheduler has failed and not stopped cleanly.
            if self.for_tasks {
                tracing::info!(reason, "the link to the scheduler is lost; looking for another");
            } else {
                tracing::warn!(reason, "the link to the scheduler is lost; looking for another");
            }
            scheduler_link = match self.reconnect().await {
                Ok(Some(scheduler_link)) => scheduler_link,
                Ok(None) => return,
                Err(cause) => {
                    if let Some(client) = self.client.upgrade() {
                        client.fail_all(&format!("{reason}, and {cause}"));
                    }
                    return;
                }
            };
            tracing::info!(scheduler = %scheduler_link.peer, term = scheduler_link.term.number(), "the job continues");
        }
    }

    /// Serves both directions of a link until it is closed. Returns the reason, or `None` if the client is gone.
    async fn serve(&self, scheduler_link: SchedulerLink) -> Option<String> {
        let SchedulerLink { peer, protocol, term, tx, mut messages } = scheduler_link;
        let sender = tx.clone();
        let sending = JobClient::send_queued(Weak::clone(&self.client), tx, term, protocol);
        let sending = spawn(fail_on_panic(Weak::clone(&self.client), sending.boxed()));
        let reading = async {
            loop {
                match messages.recv(peer).await {
                    Ok(Some(messages)) => self.client.upgrade()?.handle(messages),
                    Ok(None) => break Some("its link is closed".to_owned()),
                    Err(error) => break Some(error.to_string()),
                }
            }
        };
        let reason = tokio::select! {
            reason = reading => reason,
            () = self.route.leaders.later_than(term) => Some("another scheduler has taken over".to_owned()),
        };
        // Dropping the receiver closes the link. The next link must not begin before the sender has recorded everything
        // that it took from the queue.
        drop(messages);
        sender.closed().await;
        drop(sender);
        let _ = sending.await;
        let client = self.client.upgrade()?;
        if client.is_lost() { None } else { reason }
    }

    /// Resumes the job at the current scheduler. `None` if the client is gone.
    async fn reconnect(&self) -> Result<Option<SchedulerLink>, String> {
        let hello = Hello::Client { name: self.name.clone() };
        let mut search = self.route.search();
        loop {
            let welcome = search.ask(&hello).await;
            if self.client.strong_count() == 0 {
                return Ok(None);
            }
            match welcome {
                Some((link, Welcome::Client { term, kinds, .. })) => {
                    match self.resume(SchedulerLink::new(link, term), kinds).await {
                        Ok(scheduler_link) => return Ok(scheduler_link),
                        Err(error) => search.record_failure(error),
                    }
                }
                Some(_) => search.record_failure(LinkRefusal::BadHello.to_string()),
                None => {}
            }
            search.wait_to_retry(true).await?;
        }
    }

    async fn resume(
        &self,
        mut scheduler_link: SchedulerLink,
        listed: Vec<KindInfo>,
    ) -> Result<Option<SchedulerLink>, String> {
        // The workers that had a function under the previous scheduler may not have registered at this one yet.
        let is_expected = |kind| self.has_worker || self.client.upgrade().is_some_and(|client| client.has_kind(kind));
        let kinds = scheduler_link.declare_functions(&self.route.mesh, listed, is_expected).await?;
        if let Some(client) = self.client.upgrade() {
            client.set_kinds(kinds);
        }
        if self.for_tasks {
            scheduler_link.send(FromClient::ForTasks).await?;
        }
        if let Some(offer) = self.client.upgrade().and_then(|client| client.offer_to_resend()) {
            scheduler_link.send(offer).await?;
        }
        let resume = FromClient::Resume { token: 0, job: self.job, name: self.name.clone() };
        let (_, early_messages) = scheduler_link.open_job(&self.route.mesh, resume).await?;
        let Some(client) = self.client.upgrade() else { return Ok(None) };
        for message in client.resume(early_messages) {
            scheduler_link.send(message).await?;
        }
        Ok(Some(scheduler_link))
    }
}

/// Waits for the reply that opens the job. Returns the job id, and the worker updates that arrived before it.
async fn wait_for_job_opened(
    messages: &mut MessageReceiver<ClientReply>,
    peer: NodeId,
) -> Option<(JobId, Vec<ClientReply>)> {
    let mut early_messages = Vec::new();
    loop {
        let mut opened = None;
        for message in messages.recv(peer).await.ok()?? {
            match message {
                ClientReply::Base(ToClient::JobOpened { job, .. }) => opened = Some(job),
                ClientReply::Base(ToClient::WhoHas { token: 0, .. }) => opened = Some(NO_JOB),
                other => early_messages.push(other),
            }
        }
        if let Some(job) = opened {
            return Some((job, early_messages));
        }
    }
}

/// Handles the events of a client-owned mesh: tracks the leader, and serves the client's secrets.
async fn handle_mesh_events(mesh: Mesh, mut events: mpsc::Receiver<MeshEvent>, leaders: Leaders) {
    while let Some(event) = events.recv().await {
        match event {
            MeshEvent::Link { link, hello } => {
                match postcard::from_bytes::<Hello>(&hello).ok().filter(|hello| hello.check_opener(&link).is_ok()) {
                    Some(Hello::Leads { term }) => leaders.observe_claim(&mesh, term, link.peer),
                    Some(Hello::Secret { id }) => drop(spawn(SecretRef::serve(link, id))),
                    _ => {}
                }
            }
            MeshEvent::MemberUp(member) => leaders.on_member_up(&member),
            MeshEvent::MemberDown { node, reason } => leaders.on_member_down(node, reason),
            MeshEvent::OutdatedLink(_) | MeshEvent::Refused { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Cluster, ConnectOptions};

    #[tokio::test]
    async fn connecting_without_an_address_fails() {
        let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
        let refused = Cluster::connect_any(&[], options).await.err().unwrap();
        assert!(matches!(refused, ClusterError::NoAddress), "{refused}");
    }
}
