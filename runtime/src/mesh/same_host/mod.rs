//! Block transfer between processes on one host: a Unix socket, with large buffers in shared memory.
//!
//! The initiator requests the socket on a mesh stream, so both ends are authenticated. The responder accepts a single
//! connection on a random abstract address that only the initiator learns. The socket closes with the stream. If any
//! step fails, for example across users or network namespaces, blocks fall back to the mesh.
//!
//! ```text
//! initiator                   responder
//!   host fingerprint ------->            on the mesh stream
//!          <---------------- invitation: address and token, if the fingerprints match
//!   token ------------------>            on the socket
//!          <---------------- welcome
//!   block requests --------->
//! ```

pub(super) mod blocks;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod socket;

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener as StdUnixListener, UnixStream as StdUnixStream};
use std::sync::LazyLock;
use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::net::{UnixListener, UnixStream};

pub(crate) use self::blocks::{read_block, write_block};
pub(crate) use self::socket::FileSocket;
use super::PeerAccount;
use super::block::with_stall_timeout;
use super::bulk::{self, BlockRequest};
use super::bulk_io::{Blocks, BulkIo};
use super::shared::MeshShared;
use crate::memory;
use crate::os::proc;

/// The timeout for establishing the socket connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The listener's answer to the right token.
const WELCOME: u8 = 1;

/// A hash that is equal for processes with the same network namespace, user and memory cgroup. Its serialized name is
/// `mark`.
pub(crate) type HostFingerprint = [u8; 32];

/// The fingerprint of this process; `None` if `/proc` lacks the information.
static LOCAL_FINGERPRINT: LazyLock<Option<HostFingerprint>> = LazyLock::new(|| {
    let boot = proc::boot_id()?;
    // Abstract names belong to a network namespace, and most containers have one of their own.
    let network = proc::network_namespace()?;
    let mut hasher = Sha256::new_with_prefix(boot);
    hasher.update(network.dev().to_le_bytes());
    hasher.update(network.ino().to_le_bytes());
    hasher.update(geteuid().as_raw().to_le_bytes());
    // The kernel charges shared memory to the cgroup of the writer, so sharing across cgroups would let one consume the
    // other's limit.
    if let Some((device, inode)) = memory::limiting_cgroup() {
        hasher.update(device.to_le_bytes());
        hasher.update(inode.to_le_bytes());
    }
    Some(hasher.finalize().into())
});

/// Requests a Unix socket from the peer of a mesh stream. `None` if the peer is on another host or the socket cannot be
/// connected, in which case the stream remains usable.
pub(crate) async fn open(mesh_stream: &mut Blocks, stall_timeout: Duration) -> io::Result<Option<Blocks>> {
    let Some(mark) = *LOCAL_FINGERPRINT else { return Ok(None) };
    mesh_stream.write_header(&BlockRequest::SameHost { mark }).await?;
    mesh_stream.flush().await?;
    let Some(invitation) = mesh_stream.read_header::<Option<Invitation>>().await? else { return Ok(None) };
    match accept_invitation(&invitation).await {
        Ok(socket) => Ok(Some(Blocks::over(BulkIo::Host(socket), stall_timeout))),
        Err(error) => {
            tracing::debug!(%error, "no Unix socket to a node on this host; falling back to a mesh stream");
            Ok(None)
        }
    }
}

/// Answers a socket request, and serves the socket until it closes or data arrives on the mesh stream.
pub(crate) async fn serve(
    shared: &MeshShared,
    account: &PeerAccount,
    mesh_stream: &mut Blocks,
    mark: HostFingerprint,
) -> io::Result<()> {
    let is_enabled = shared.limits.shared_bytes_min < u64::MAX;
    let permit = shared.pool.reserve_side_channel();
    let (invitation, listener) = (is_enabled && permit.is_some()).then(|| invite(mark)).flatten().unzip();
    mesh_stream.write_header(&invitation).await?;
    mesh_stream.flush().await?;
    let Some(listener) = listener else { return Ok(()) };
    bulk::serve_side_channel(shared, account, mesh_stream, async { listener.accept().await.map(BulkIo::Host) }).await
}

/// The address and token of a single-use socket. Both are secret.
#[derive(Serialize, Deserialize)]
pub(super) struct Invitation {
    name: [u8; 16],
    token: [u8; 32],
}

/// A socket that waits for the process that has the invitation.
struct InvitedListener {
    listener: UnixListener,
    token: [u8; 32],
}

/// Listens for one process with this fingerprint; `None` if it is on another host, or if binding fails.
fn invite(fingerprint: HostFingerprint) -> Option<(Invitation, InvitedListener)> {
    if *LOCAL_FINGERPRINT != Some(fingerprint) {
        return None;
    }
    let (name, token) = (rand::random(), rand::random());
    let listener = listen(&name).inspect_err(|error| tracing::debug!(%error, "no socket for a process of this host"));
    Some((Invitation { name, token }, InvitedListener { listener: listener.ok()?, token }))
}

fn listen(name: &[u8; 16]) -> io::Result<UnixListener> {
    let listener = StdUnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

impl InvitedListener {
    /// Accepts one connection and checks its token. There is no second attempt, so tokens cannot be brute-forced.
    async fn accept(self) -> io::Result<FileSocket> {
        with_stall_timeout(CONNECT_TIMEOUT, async {
            let (stream, _) = self.listener.accept().await?;
            check_user(&stream)?;
            let mut socket = FileSocket::new(stream);
            let mut token = [0; 32];
            socket.read_exact(&mut token).await?;
            if token != self.token {
                return Err(refused("the peer sent a wrong token"));
            }
            socket.write_all(&[WELCOME]).await?;
            Ok(socket)
        })
        .await
    }
}

/// Connects with the process that sent the invitation.
async fn accept_invitation(invitation: &Invitation) -> io::Result<FileSocket> {
    with_stall_timeout(CONNECT_TIMEOUT, async {
        // Connecting to a Unix socket does not wait, since its queue is empty.
        let stream = StdUnixStream::connect_addr(&SocketAddr::from_abstract_name(invitation.name)?)?;
        stream.set_nonblocking(true)?;
        let stream = UnixStream::from_std(stream)?;
        check_user(&stream)?;
        let mut socket = FileSocket::new(stream);
        socket.write_all(&invitation.token).await?;
        let mut answer = [0];
        socket.read_exact(&mut answer).await?;
        if answer == [WELCOME] { Ok(socket) } else { Err(refused("the peer rejected the token")) }
    })
    .await
}

/// Fails if the process at the other end belongs to another user.
fn check_user(stream: &UnixStream) -> io::Result<()> {
    let is_same = stream.peer_cred()?.uid() == geteuid().as_raw();
    if is_same { Ok(()) } else { Err(refused("the peer belongs to another user")) }
}

fn refused(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_invited_process_gets_a_socket() {
        let (invitation, listener) = invite(LOCAL_FINGERPRINT.unwrap()).unwrap();
        let (responder, initiator) = tokio::join!(listener.accept(), accept_invitation(&invitation));
        let (mut responder, mut initiator) = (responder.unwrap(), initiator.unwrap());
        initiator.write_all(b"hello").await.unwrap();
        let mut read = [0; 5];
        responder.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"hello");
    }

    #[tokio::test]
    async fn a_process_without_the_token_is_refused() {
        let (invitation, listener) = invite(LOCAL_FINGERPRINT.unwrap()).unwrap();
        let guess = Invitation { token: [0; 32], ..invitation };
        let (responder, initiator) = tokio::join!(listener.accept(), accept_invitation(&guess));
        assert!(responder.is_err() && initiator.is_err());
    }

    #[tokio::test]
    async fn nobody_listens_for_a_process_of_another_host() {
        assert!(invite([7; 32]).is_none());
    }
}
