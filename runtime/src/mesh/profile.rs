//! The data that gossip carries about each member, and its limits.

use libp2p::Multiaddr;
use serde::{Deserialize, Serialize};
use starling_membership::{Ident, MemberKind, Profile};

use super::addr::ADDRS_MAX;
use super::{Member, MemberInfo, Role};

/// The longest name of a member, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// The longest address, in bytes. An IPv6 one with a port and a peer id has 61.
const ADDR_BYTES_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberProfile {
    pub(crate) info: MemberInfo,
    pub(crate) addrs: Vec<Multiaddr>,
}

impl Profile for MemberProfile {
    fn kind(&self) -> MemberKind {
        match self.info.role {
            Role::Scheduler => MemberKind::Scheduler,
            Role::Auto => MemberKind::Candidate,
            Role::Worker | Role::Service => MemberKind::Follower,
            Role::Client => MemberKind::Client,
        }
    }

    fn is_dialable(&self) -> bool {
        !self.addrs.is_empty()
    }

    fn is_valid(&self) -> bool {
        self.info.name.len() <= NAME_BYTES_MAX
            && self.addrs.len() <= ADDRS_MAX
            && self.addrs.iter().all(|addr| addr.len() <= ADDR_BYTES_MAX)
    }
}

pub(crate) fn member_of(ident: &Ident<MemberProfile>) -> Member {
    let MemberProfile { info, addrs } = ident.profile().clone();
    Member { node: ident.node(), info, addrs, incarnation: ident.incarnation() }
}
