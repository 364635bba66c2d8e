//! The admission handshake: mutual authentication with the cluster's secret or a ticket. Both ends run it on every
//! connection before serving anything else.
//!
//! The transport authenticates the peer's identity; this handshake proves cluster membership. The hellos negotiate the
//! protocol version and exchange nonces. Then the dialer sends its proof, then the listener, and then each sends a
//! welcome. A proof is a signature over the prover's side, the plane, the version, both identities and both nonces, so
//! it cannot be replayed on another connection or reflected, and no key is sent. An unauthenticated peer learns only
//! the version and whether a secret is required, since the dialer proves first.
//!
//! ```text
//! dialer                    listener
//!   hello  ------------------>
//!          <------------------ hello
//!   proof  ------------------>            or a refusal, and close
//!          <------------------ proof
//!   welcome ----------------->            or a refusal, and close
//!          <------------------ welcome
//! ```
//! Each side accepts streams from just before it sends its welcome, so that the peer can open them immediately.

use std::fmt;
use std::io;
use std::time::{Instant, SystemTime};

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::wire::PROTOCOL_VERSION;
use starling_membership::Process;

use super::access::binding::BINDING_PROTOCOL;
use super::access::{Admitted, Keyring, PeerProcess};
use crate::command::command_name;
use crate::secret::{Grant, Signature};

/// The purpose of a connection. Bulk data has connections of its own, so that it cannot starve control messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Plane {
    /// Gossip and links.
    Control,
    /// Blocks.
    Bulk,
}

/// The reason why admission failed. Each message includes the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The nodes have no version in common.
    #[error("it speaks protocol version {theirs}, this node {ours}: {}", upgrade_advice(*.ours, *.theirs))]
    Version {
        /// The protocol version of this node.
        ours: u32,
        /// The protocol version of the other node.
        theirs: u32,
    },
    /// The other node did not accept this one's proof.
    #[error(
        "this node's secret is not the cluster's: copy the cluster's here, for example with \
         `scp user@scheduler:~/.config/starling/secret ~/.config/starling/secret`"
    )]
    WrongSecret,
    /// The other node's proof is wrong.
    #[error(
        "it does not know this cluster's secret: copy it there, for example with \
         `scp ~/.config/starling/secret user@host:~/.config/starling/secret`"
    )]
    Unproven,
    /// The other node needs a secret, and this node runs without one.
    #[error(
        "it needs the cluster's secret and this node runs with --insecure: copy the secret here, for example with \
         `scp user@scheduler:~/.config/starling/secret ~/.config/starling/secret`, and start without --insecure"
    )]
    SecretNeeded,
    /// The other node runs without a secret, and this node has one.
    #[error(
        "it runs with --insecure and this node has a secret: start both with the secret, or both with --insecure, which \
         is `MeshOptions::insecure` for an embedded node"
    )]
    TheyAreInsecure,
    /// The peer's messages are not those of the handshake.
    #[error("it does not follow the admission protocol: it may be another program or another release")]
    Malformed,
    /// The other node did not accept this one's ticket.
    #[error(
        "this node's ticket is not for that cluster, or its secret was rotated: get a new one from `{command} ticket`",
        command = command_name()
    )]
    WrongTicket,
    /// The ticket of one of the two nodes has expired, by the other's clock.
    #[error("the ticket has expired: get a new one from `{command} ticket`", command = command_name())]
    TicketExpired,
    /// The ticket of one of the two nodes was revoked.
    #[error("the ticket was revoked: get a new one from `{command} ticket`", command = command_name())]
    TicketRevoked,
    /// One of the two nodes has a secret that was replaced, or a ticket that was issued with it.
    #[error(
        "the cluster's secret was rotated: copy the new one from a node, or get a new ticket from `{command} ticket`",
        command = command_name()
    )]
    Rotated,
    /// The other node runs the previous release, and is connected to an even older node.
    #[error("its cluster has nodes that are older than {PREVIOUS_RELEASE}: upgrade them to {PREVIOUS_RELEASE} first")]
    OutdatedCluster,
    /// The ticket of one of the two nodes is bound to another cluster that has the same secret.
    #[error(
        "the ticket was issued by another cluster: get one for this cluster from `{command} ticket`",
        command = command_name()
    )]
    OtherCluster,
    /// The dialer's ticket is bound to a cluster, and the listener does not know its own cluster yet.
    #[error("the node belongs to no cluster yet, so it cannot check the ticket: try again")]
    NoClusterYet,
}

fn upgrade_advice(ours: u32, theirs: u32) -> String {
    if theirs == PROTOCOL_PREVIOUS {
        format!("the cluster uses features that {PREVIOUS_RELEASE} lacks, so upgrade the other node")
    } else if theirs < ours {
        format!("upgrade the other node to {PREVIOUS_RELEASE} first")
    } else {
        "upgrade this node, one release at a time".to_owned()
    }
}

/// The error of a failed handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmitError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The two nodes of a handshake, as this side sees them.
pub(crate) struct HandshakePeers<'a> {
    pub(crate) keyring: &'a Keyring,
    pub(crate) me: NodeId,
    pub(crate) peer: NodeId,
    /// The process of this side.
    pub(crate) process: Process,
    /// True if the peer is refused unless it speaks the latest protocol.
    pub(crate) needs_latest: bool,
}

const MAGIC: [u8; 8] = *b"starling";
const HELLO_BYTES: usize = MAGIC.len() + 4 + 1 + 1 + 32;

/// The earliest protocol that this release speaks.
const PROTOCOL_PREVIOUS: u32 = PROTOCOL_VERSION - 1;
/// The oldest release that works with this one.
pub const PREVIOUS_RELEASE: &str = "0.5.0";

/// Fails unless this release speaks the protocol of a peer.
pub(crate) fn check_protocol(protocol: u32) -> Result<(), Refusal> {
    if (PROTOCOL_PREVIOUS..=PROTOCOL_VERSION).contains(&protocol) {
        Ok(())
    } else {
        Err(Refusal::Version { ours: PROTOCOL_VERSION, theirs: protocol })
    }
}

/// The prefix of a dialer's nonce if it also supports the version after the one in its hello. A listener that does not
/// know the prefix treats it as random bytes.
const NEXT_VERSION_MARK: [u8; 8] = *b"and next";

/// The first message of each side, with the same layout in every version. The dialer sends its oldest version, and the
/// listener the newest common one, or else its own.
#[derive(Clone, Copy)]
struct AdmissionHello {
    version: u32,
    plane: Plane,
    has_secret: bool,
    nonce: [u8; 32],
}

impl AdmissionHello {
    fn of_dialer(plane: Plane, keyring: &Keyring) -> AdmissionHello {
        let mut nonce: [u8; 32] = rand::random();
        nonce[..NEXT_VERSION_MARK.len()].copy_from_slice(&NEXT_VERSION_MARK);
        AdmissionHello { version: PROTOCOL_PREVIOUS, plane, has_secret: keyring.secret().is_some(), nonce }
    }

    fn of_listener(dialer: &AdmissionHello, keyring: &Keyring) -> AdmissionHello {
        let version = if dialer.latest_version() == PROTOCOL_PREVIOUS { PROTOCOL_PREVIOUS } else { PROTOCOL_VERSION };
        AdmissionHello { version, plane: dialer.plane, has_secret: keyring.secret().is_some(), nonce: rand::random() }
    }

    /// The newest protocol version that the sending dialer supports.
    fn latest_version(&self) -> u32 {
        self.version.saturating_add(self.nonce.starts_with(&NEXT_VERSION_MARK).into())
    }

    fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&self.version.to_le_bytes());
        bytes[12] = u8::from(self.plane == Plane::Bulk);
        bytes[13] = u8::from(self.has_secret);
        bytes[14..].copy_from_slice(&self.nonce);
        bytes
    }

    fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<AdmissionHello, Refusal> {
        let (magic, rest) = bytes.split_at(8);
        if magic != MAGIC {
            return Err(Refusal::Malformed);
        }
        let &[v0, v1, v2, v3, plane, secret, ref nonce @ ..] = rest else { return Err(Refusal::Malformed) };
        let plane = match plane {
            0 => Plane::Control,
            1 => Plane::Bulk,
            _ => return Err(Refusal::Malformed),
        };
        let nonce = nonce.try_into().map_err(|_| Refusal::Malformed)?;
        Ok(AdmissionHello { version: u32::from_le_bytes([v0, v1, v2, v3]), plane, has_secret: secret == 1, nonce })
    }

    /// Fails if only one side has a secret. Both sides detect this, so no refusal is sent.
    fn check_secret(&self, theirs: &AdmissionHello) -> Result<(), Refusal> {
        match (self.has_secret, theirs.has_secret) {
            (true, false) => Err(Refusal::TheyAreInsecure),
            (false, true) => Err(Refusal::SecretNeeded),
            _ => Ok(()),
        }
    }
}

/// The side that makes a proof.
#[derive(Clone, Copy)]
enum Prover {
    Dialer,
    Listener,
}

/// A proof of the secret or of a ticket. The prover's [`Process`] follows it. The length of both precedes them, in one
/// byte.
#[derive(Serialize, Deserialize)]
pub(super) struct Proof {
    /// `None` if the signature is made with the secret.
    grant: Option<Grant>,
    signature: Signature,
}

/// The data that both sides know once the hellos are exchanged.
struct Transcript<'a> {
    keyring: &'a Keyring,
    process: Process,
    plane: Plane,
    version: u32,
    dialer: (NodeId, [u8; 32]),
    listener: (NodeId, [u8; 32]),
}

impl Transcript<'_> {
    /// The bytes that a side signs.
    fn statement(&self, prover: Prover) -> Vec<u8> {
        let side: &[u8] = match prover {
            Prover::Dialer => b"starling admission, dialer  ",
            Prover::Listener => b"starling admission, listener",
        };
        let (Transcript { dialer, listener, .. }, plane) = (self, [u8::from(self.plane == Plane::Bulk)]);
        [side, &plane, &self.version.to_le_bytes(), &dialer.0.0, &dialer.1, &listener.0.0, &listener.1].concat()
    }

    async fn prove(&self, io: &mut (impl AsyncWrite + Unpin), prover: Prover) -> io::Result<()> {
        let proof =
            Proof { grant: self.keyring.credentials().grant, signature: self.keyring.sign(&self.statement(prover)) };
        let body = postcard::to_stdvec(&(proof, self.process)).map_err(io::Error::other)?;
        let length = u8::try_from(body.len()).map_err(io::Error::other)?;
        write_message(io, PROOF, &[&[length], body.as_slice()].concat()).await
    }

    /// Reads and verifies the peer's proof, and sends a refusal if it is invalid.
    async fn verify(
        &self,
        io: &mut (impl AsyncRead + AsyncWrite + Unpin),
        prover: Prover,
    ) -> Result<Admitted, AdmitError> {
        expect(io, PROOF, self.keyring).await?;
        let mut body = vec![0; read_bytes::<1>(io).await?[0].into()];
        io.read_exact(&mut body).await?;
        let (Proof { grant, signature }, rest) = postcard::take_from_bytes(&body).map_err(|_| Refusal::Malformed)?;
        let process = postcard::from_bytes(rest).ok().map(|reported| PeerProcess { reported, at: Instant::now() });
        let verified = self.keyring.verify(&self.statement(prover), &signature, grant.as_ref(), SystemTime::now());
        match verified.and_then(|()| self.check_binding_is_known(prover, grant)) {
            Ok(()) => Ok(Admitted { protocol: self.version, grant, is_unverified: false, process }),
            Err(refusal) => {
                let mut body = [0; 32];
                body[0] = REASONS.iter().position(|reason| *reason == refusal).unwrap_or_default() as u8;
                write_message(io, REFUSED, &body).await?;
                Err(refusal.into())
            }
        }
    }

    /// Fails if a dialer has a bound ticket, and this node does not know its own cluster. A listener may have one, since
    /// a new node can join through any worker. Its guard closes the connection if the clusters prove to differ.
    fn check_binding_is_known(&self, prover: Prover, grant: Option<Grant>) -> Result<(), Refusal> {
        let is_bound = grant.is_some_and(|grant| grant.lineage().is_some());
        match prover {
            Prover::Dialer if is_bound && self.keyring.lineage().is_none() => Err(Refusal::NoClusterYet),
            _ => Ok(()),
        }
    }
}

const PROOF: u8 = 1;
const REFUSED: u8 = 2;
const WELCOME: u8 = 3;

/// The first of the 32 bytes after [`REFUSED`] is an index of these.
const REASONS: [Refusal; 6] = [
    Refusal::Unproven,
    Refusal::TicketExpired,
    Refusal::TicketRevoked,
    Refusal::Rotated,
    Refusal::OtherCluster,
    Refusal::NoClusterYet,
];

/// Sends a message that follows the hellos.
async fn write_message(io: &mut (impl AsyncWrite + Unpin), kind: u8, body: &[u8]) -> io::Result<()> {
    io.write_all(&[&[kind], body].concat()).await?;
    io.flush().await
}

async fn read_bytes<const N: usize>(io: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    io.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Reads the next message's kind, and fails unless it is `kind`.
async fn expect(io: &mut (impl AsyncRead + Unpin), kind: u8, keyring: &Keyring) -> Result<(), AdmitError> {
    let refusal = match read_bytes(io).await? {
        [got] if got == kind => return Ok(()),
        [REFUSED] => match REASONS.get(usize::from(read_bytes::<32>(io).await?[0])) {
            None | Some(Refusal::Unproven) if keyring.credentials().grant.is_some() => Refusal::WrongTicket,
            None | Some(Refusal::Unproven) => Refusal::WrongSecret,
            Some(reason) => *reason,
        },
        _ => Refusal::Malformed,
    };
    Err(refusal.into())
}

async fn read_welcome(io: &mut (impl AsyncRead + Unpin), keyring: &Keyring) -> Result<(), AdmitError> {
    expect(io, WELCOME, keyring).await?;
    read_bytes::<32>(io).await?;
    Ok(())
}

async fn write_hello(io: &mut (impl AsyncWrite + Unpin), hello: &AdmissionHello) -> io::Result<()> {
    io.write_all(&hello.encode()).await?;
    io.flush().await
}

async fn read_hello(io: &mut (impl AsyncRead + Unpin)) -> Result<AdmissionHello, AdmitError> {
    Ok(AdmissionHello::decode(&read_bytes(io).await?)?)
}

/// Runs the dialer's part. Calls `admit` when the listener may open streams.
pub(crate) async fn dial(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    peers: &HandshakePeers<'_>,
    plane: Plane,
    admit: impl FnOnce(Admitted),
) -> Result<(), AdmitError> {
    let HandshakePeers { keyring, me, peer, process, needs_latest } = *peers;
    let local_hello = AdmissionHello::of_dialer(plane, keyring);
    write_hello(io, &local_hello).await?;
    let theirs = read_hello(io).await?;
    let version = theirs.version;
    check_protocol(version)?;
    if needs_latest && version < PROTOCOL_VERSION {
        // A refusal would tell the caller that this node is the one that cannot stay in the cluster.
        return Err(io::Error::other(Refusal::Version { ours: PROTOCOL_VERSION, theirs: version }).into());
    }
    local_hello.check_secret(&theirs)?;
    let transcript = Transcript {
        keyring,
        process,
        plane,
        version,
        dialer: (me, local_hello.nonce),
        listener: (peer, theirs.nonce),
    };
    transcript.prove(io, Prover::Dialer).await?;
    admit(transcript.verify(io, Prover::Listener).await?);
    write_message(io, WELCOME, &[0; 32]).await?;
    read_welcome(io, keyring).await
}

/// Runs the listener's part. Calls `admit` when the dialer may open streams.
pub(crate) async fn listen(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    peers: &HandshakePeers<'_>,
    admit: impl FnOnce(Admitted),
) -> Result<Plane, AdmitError> {
    let HandshakePeers { keyring, me, peer, process, needs_latest } = *peers;
    let theirs = read_hello(io).await?;
    let mut local_hello = AdmissionHello::of_listener(&theirs, keyring);
    if needs_latest {
        local_hello.version = PROTOCOL_VERSION;
    }
    write_hello(io, &local_hello).await?;
    let AdmissionHello { version, plane, .. } = local_hello;
    let latest = theirs.latest_version();
    if !(theirs.version..=latest).contains(&version) {
        return Err(Refusal::Version { ours: PROTOCOL_VERSION, theirs: latest }.into());
    }
    local_hello.check_secret(&theirs)?;
    let transcript = Transcript {
        keyring,
        process,
        plane,
        version,
        dialer: (peer, theirs.nonce),
        listener: (me, local_hello.nonce),
    };
    let admitted = transcript.verify(io, Prover::Dialer).await?;
    if version < BINDING_PROTOCOL && keyring.has_bound_ticket() {
        // The dialer would refuse this node's proof for good. After a closed connection it uses a relay.
        return Err(io::Error::other("its release cannot verify this node's ticket").into());
    }
    transcript.prove(io, Prover::Listener).await?;
    read_welcome(io, keyring).await?;
    admit(admitted);
    write_message(io, WELCOME, &[0; 32]).await?;
    Ok(plane)
}

impl fmt::Display for Plane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Plane::Control => "control",
            Plane::Bulk => "bulk",
        })
    }
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;
