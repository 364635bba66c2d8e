//! Tickets: expiring, role-scoped credentials, issued by holders of the cluster's secret.
//!
//! A ticket consists of a private key and a [`Grant`], a certificate with its public key, role and id that is signed
//! with the secret's key. The holder presents the grant and proves possession of the private key. A peer thus cannot
//! reuse the ticket, and the holder cannot issue others.
//!
//! A *bound* ticket opens only the clusters of one [`Lineage`]. Its grant has the layout of any other, so that nodes of
//! protocol 15 can relay it. It is signed under another label, so that they never admit its holder.
//!
//! | bytes of the id | unbound | bound |
//! |---|---|---|
//! | 0..4 | the expiry time | the expiry time |
//! | 4..8 | random | the lineage |
//! | 8..12 | random | the start of the holder's public key, which marks the ticket as bound |

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use libp2p::Multiaddr;
use serde::{Deserialize, Serialize};

use super::ClusterSecret;
use super::authority::{Authority, PublicKey, Signature, Signer};
use crate::command::command_name;
use crate::mesh::{ADDRS_MAX, host_and_port, parse_addr};

/// The URL scheme of a ticket.
const SCHEME: &str = "starling://";

/// The versions of the encoded credential.
const UNBOUND_FORMAT: u8 = 1;
const BOUND_FORMAT: u8 = 2;

/// The longest time for which a ticket is valid: ten years.
const VALID_MAX: Duration = Duration::from_hours(10 * 366 * 24);

/// A credential for a cluster, with the addresses of its nodes. As text it is one line,
/// `starling://ROLE:CREDENTIAL@HOST:PORT,HOST:PORT`, which is as confidential as a password. `Debug` does not reveal
/// it.
///
/// ```
/// # use std::time::Duration;
/// # use starling_runtime::mesh::parse_addr;
/// # use starling_runtime::secret::{ClusterSecret, Ticket, TicketRole};
/// let (secret, addrs) = (ClusterSecret::generate(), [parse_addr("10.12.0.10:8786")?]);
/// let line = Ticket::issue(&secret, TicketRole::Client, Duration::from_hours(12), &addrs)?.to_text();
///
/// let ticket: Ticket = line.parse()?;
/// assert_eq!((ticket.role(), ticket.addrs()), (TicketRole::Client, &addrs[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    credential: Credential,
    addrs: Vec<Multiaddr>,
}

/// What the holder of a ticket may do. Each role includes those before it, and none may lead a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TicketRole {
    /// Reads the cluster's state, but no result of a task.
    Viewer,
    /// Submits tasks, fetches results and sends messages to actors.
    Client,
    /// Runs tasks and hosts actors.
    Worker,
}

/// The public id by which a ticket is revoked. It starts with the ticket's expiry time, so that revocations of expired
/// tickets can be pruned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TicketId([u8; 12]);

/// The part of its id that a cluster shares with all clusters that are restored or recovered from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Lineage(pub(crate) [u8; 4]);

/// Errors of issuing and reading tickets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The ticket is truncated or corrupt.
    #[error(
        "the ticket is truncated or mistyped: copy the whole line that `{command} ticket` has printed",
        command = command_name()
    )]
    Damaged,
    /// The ticket is from a later release.
    #[error("the ticket has format {0}, which this release cannot read: upgrade Starling")]
    LaterFormat(u8),
    /// The text is not a ticket's id.
    #[error(
        "a ticket's id has 24 hexadecimal digits: `{command} ticket` prints it beside the ticket",
        command = command_name()
    )]
    BadId,
    /// The text names no role.
    #[error("a ticket's role is worker, client or viewer")]
    BadRole,
    /// The issuer has only a ticket.
    #[error("a ticket cannot issue other tickets: that needs the cluster's secret")]
    NeedsSecret,
    /// The time is too short or too long.
    #[error("a ticket is valid for at least a second and at most ten years")]
    BadLifetime,
    /// The addresses are missing, too many, or not those of TCP.
    #[error("a ticket needs 1 to {ADDRS_MAX} addresses of nodes, each with a host and a port")]
    BadAddresses,
    /// The ticket cannot be bound to the cluster, whose id is not known.
    #[error(
        "the cluster is not bootstrapped yet, or none of its voters answers: try again, or pass --address for a \
         ticket that is valid for every cluster with this secret"
    )]
    NoClusterYet,
}

/// The public part of a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) role: TicketRole,
    pub(crate) id: TicketId,
    pub(crate) holder: PublicKey,
    pub(crate) signature: Signature,
}

/// The part of a ticket's text that is encoded.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Credential {
    format: u8,
    id: TicketId,
    /// The holder's private key.
    seed: [u8; 32],
    authority: Authority,
    signature: Signature,
    role: TicketRole,
}

impl Ticket {
    /// Issues a ticket offline. The ticket opens every cluster that has this secret, while one from
    /// `AccessControl::issue_ticket` opens only the cluster that issued it.
    ///
    /// # Errors
    /// If `secret` is itself a ticket, or the lifetime or the addresses are outside their limits.
    pub fn issue(
        secret: &ClusterSecret,
        role: TicketRole,
        valid_for: Duration,
        addrs: &[Multiaddr],
    ) -> Result<Ticket, TicketError> {
        Ticket::issue_for(None, secret, role, valid_for, addrs)
    }

    /// Issues a ticket that is bound to `lineage`, if there is one.
    pub(crate) fn issue_for(
        lineage: Option<Lineage>,
        secret: &ClusterSecret,
        role: TicketRole,
        valid_for: Duration,
        addrs: &[Multiaddr],
    ) -> Result<Ticket, TicketError> {
        if secret.ticket().is_some() {
            return Err(TicketError::NeedsSecret);
        }
        if !(Duration::from_secs(1)..=VALID_MAX).contains(&valid_for) {
            return Err(TicketError::BadLifetime);
        }
        let id = TicketId::generate(SystemTime::now() + valid_for).ok_or(TicketError::BadLifetime)?;
        let addrs: Option<Vec<String>> = addrs.iter().map(host_and_port).collect();
        let addrs = parse_addrs(&addrs.ok_or(TicketError::BadAddresses)?.join(","))?;
        let (issuer, seed) = (Signer::of_secret(Some(secret)), rand::random());
        let holder = Signer::of_seed(seed).public();
        let id = lineage.map_or(id, |lineage| id.bound_to(lineage, holder));
        let signature = issuer.sign(&signed_bytes(role, id, holder));
        let authority = Authority(issuer.public());
        let format = Grant { role, id, holder, signature }.format();
        Ok(Ticket { credential: Credential { format, id, seed, authority, signature, role }, addrs })
    }

    /// True if the string looks like a ticket, even an invalid one. Such a string must not be logged.
    pub fn is_meant(text: &str) -> bool {
        text.contains(SCHEME)
    }

    /// The ticket as a line of text.
    pub fn to_text(&self) -> String {
        let bytes = postcard::to_stdvec(&self.credential).expect("a credential has only numbers");
        let addrs: Vec<_> = self.addrs.iter().filter_map(host_and_port).collect();
        format!("{SCHEME}{}:{}@{}", self.role(), URL_SAFE_NO_PAD.encode(bytes), addrs.join(","))
    }

    /// The ticket in the place of the cluster's secret, for options that take one.
    pub fn to_secret(&self) -> ClusterSecret {
        ClusterSecret { text: self.to_text(), file: None }
    }

    /// What the holder may do.
    pub fn role(&self) -> TicketRole {
        self.credential.role
    }

    /// The name by which the ticket is revoked.
    pub fn id(&self) -> TicketId {
        self.credential.id
    }

    /// True if the ticket opens only the cluster that issued it, and the clusters that are restored or recovered from
    /// that one. Any other ticket opens every cluster that has its secret.
    pub fn is_bound(&self) -> bool {
        self.credential.format == BOUND_FORMAT
    }

    /// The addresses at which the holder joins.
    pub fn addrs(&self) -> &[Multiaddr] {
        &self.addrs
    }

    pub(crate) fn authority(&self) -> Authority {
        self.credential.authority
    }

    pub(crate) fn signer(&self) -> Signer {
        Signer::of_seed(self.credential.seed)
    }

    pub(crate) fn grant(&self) -> Grant {
        let Credential { role, id, signature, .. } = self.credential;
        Grant { role, id, holder: self.signer().public(), signature }
    }

    /// The same ticket under another authority. `None` unless the signature is that authority's.
    pub(crate) fn renewed(&self, authority: Authority, signature: Signature) -> Option<Ticket> {
        let credential = Credential { authority, signature, ..self.credential };
        Some(Ticket { credential, addrs: self.addrs.clone() }).filter(|ticket| ticket.grant().is_signed_by(authority))
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Ticket, TicketError> {
        let parts = text.trim().strip_prefix(SCHEME).and_then(|rest| {
            let (role, rest) = rest.split_once(':')?;
            let (encoded, addrs) = rest.split_once('@')?;
            Some((role, URL_SAFE_NO_PAD.decode(encoded).ok()?, addrs))
        });
        let (role, bytes, addrs) = parts.ok_or(TicketError::Damaged)?;
        if let Some(&format) = bytes.first().filter(|format| **format > BOUND_FORMAT) {
            return Err(TicketError::LaterFormat(format));
        }
        let Ok((credential, [])) = postcard::take_from_bytes::<Credential>(&bytes) else {
            return Err(TicketError::Damaged);
        };
        let ticket = Ticket { credential, addrs: parse_addrs(addrs)? };
        let is_valid = ticket.credential.format == ticket.grant().format()
            && role.parse() == Ok(ticket.role())
            && ticket.grant().is_signed_by(ticket.authority());
        if is_valid { Ok(ticket) } else { Err(TicketError::Damaged) }
    }
}

fn parse_addrs(text: &str) -> Result<Vec<Multiaddr>, TicketError> {
    // The port is mandatory, so that a truncated last address is usually detected.
    let parse = |addr: &str| parse_addr(addr).ok().filter(|parsed| host_and_port(parsed).as_deref() == Some(addr));
    let addrs: Option<Vec<_>> = text.split(',').take(ADDRS_MAX + 1).map(parse).collect();
    addrs.filter(|addrs| addrs.len() <= ADDRS_MAX).ok_or(TicketError::BadAddresses)
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("role", &self.role()).field("id", &self.id()).finish_non_exhaustive()
    }
}

impl Grant {
    /// The lineage that the ticket is bound to.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.id.is_bound(self.holder).then(|| self.id.lineage_if_bound())
    }

    fn format(&self) -> u8 {
        if self.lineage().is_some() { BOUND_FORMAT } else { UNBOUND_FORMAT }
    }

    pub(crate) fn is_signed_by(&self, authority: Authority) -> bool {
        authority.0.verifies(&signed_bytes(self.role, self.id, self.holder), &self.signature)
    }

    /// The signature with which another issuer would grant the same.
    pub(crate) fn sign_with(&self, issuer: &Signer) -> Signature {
        issuer.sign(&signed_bytes(self.role, self.id, self.holder))
    }
}

fn signed_bytes(role: TicketRole, id: TicketId, holder: PublicKey) -> Vec<u8> {
    let label = if id.is_bound(holder) { b"starling ticket 2" } else { b"starling ticket 1" };
    [label.as_slice(), &id.0, &holder.0, role.name().as_bytes()].concat()
}

impl TicketRole {
    fn name(self) -> &'static str {
        match self {
            TicketRole::Viewer => "viewer",
            TicketRole::Client => "client",
            TicketRole::Worker => "worker",
        }
    }
}

impl fmt::Display for TicketRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for TicketRole {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<TicketRole, TicketError> {
        let roles = [TicketRole::Viewer, TicketRole::Client, TicketRole::Worker];
        roles.into_iter().find(|role| role.name() == text).ok_or(TicketError::BadRole)
    }
}

impl TicketId {
    /// A random id. `None` if the time is not between 1970 and 2106.
    pub(crate) fn generate(expires_at: SystemTime) -> Option<TicketId> {
        let unix_secs = u32::try_from(expires_at.duration_since(UNIX_EPOCH).ok()?.as_secs() + 1).ok()?;
        let mut bytes: [u8; 12] = rand::random();
        bytes[..4].copy_from_slice(&unix_secs.to_be_bytes());
        Some(TicketId(bytes))
    }

    fn bound_to(mut self, lineage: Lineage, holder: PublicKey) -> TicketId {
        self.0[4..8].copy_from_slice(&lineage.0);
        self.0[8..].copy_from_slice(&holder.0[..4]);
        self
    }

    fn is_bound(self, holder: PublicKey) -> bool {
        self.0[8..] == holder.0[..4]
    }

    /// The lineage of a bound ticket. The result is random for any other ticket.
    pub(crate) fn lineage_if_bound(self) -> Lineage {
        Lineage([self.0[4], self.0[5], self.0[6], self.0[7]])
    }

    /// The time from which on nodes refuse the ticket, each by its own clock.
    pub fn expires_at(self) -> SystemTime {
        let [a, b, c, d, ..] = self.0;
        UNIX_EPOCH + Duration::from_secs(u32::from_be_bytes([a, b, c, d]).into())
    }
}

impl fmt::Display for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TicketId({self})")
    }
}

impl FromStr for TicketId {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<TicketId, TicketError> {
        let is_hex = text.len() == 24 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hex).ok_or(TicketError::BadId)?;
        let [_, _, _, _, bytes @ ..] = number.to_be_bytes();
        Ok(TicketId(bytes))
    }
}

#[cfg(test)]
#[path = "ticket_tests.rs"]
mod tests;
