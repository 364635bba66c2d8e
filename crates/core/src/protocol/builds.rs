//! The identity of a program's build, and the list of user functions that a built-in task calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::KindId;

/// The identity of an executable. Copies of one executable have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BuildId(pub u64);

/// The description of a build that has tasks of its own, as its workers and clients announce it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BuildInfo {
    /// The build's id.
    pub id: BuildId,
    /// The user's tasks and closures, each with the hash of its body. The hash is `None` for a task that has opted out
    /// of the comparison, and for a closure, whose id already depends on its body.
    pub functions: BTreeMap<KindId, Option<u64>>,
}

impl BuildInfo {
    /// True if this build has the function, compares its body, and has a body with another hash.
    pub fn has_other_body(&self, function: KindId, hash: u64) -> bool {
        matches!(self.functions.get(&function), Some(Some(own_hash)) if *own_hash != hash)
    }
}

/// The last bytes of a payload that lists its callees. They are random.
const CALLEES_MARKER: [u8; 8] = *b"\x8f\x3b\xd6\x52\xa9\x1c\xe4\x77";

/// Appends the *callees* of a built-in task to its payload: the functions that it calls, such as the closures of a bag.
///
/// ```text
/// arguments, ids (u64 each), number of ids (u32), marker
/// ```
///
/// Workers of all releases ignore the bytes behind the arguments.
pub fn append_callees(payload: &mut Vec<u8>, callees: &[KindId]) {
    if callees.is_empty() {
        return;
    }
    for callee in callees {
        payload.extend_from_slice(&callee.0.to_le_bytes());
    }
    payload.extend_from_slice(&(callees.len() as u32).to_le_bytes());
    payload.extend_from_slice(&CALLEES_MARKER);
}

/// The functions that [`append_callees`] has added to a payload.
pub fn callees_of(payload: &[u8]) -> impl Iterator<Item = KindId> + '_ {
    let ids = encoded_callees(payload).unwrap_or_default();
    ids.as_chunks().0.iter().map(|id| KindId(u64::from_le_bytes(*id)))
}

fn encoded_callees(payload: &[u8]) -> Option<&[u8]> {
    let (rest, count) = payload.strip_suffix(&CALLEES_MARKER)?.split_last_chunk()?;
    let nbytes = (u32::from_le_bytes(*count) as usize).checked_mul(size_of::<u64>())?;
    rest.get(rest.len().checked_sub(nbytes)?..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callees_follow_the_arguments_without_changing_them() {
        let mut payload = postcard::to_allocvec("arguments").unwrap();
        assert_eq!(callees_of(&payload).count(), 0);
        append_callees(&mut payload, &[KindId(7), KindId(u64::MAX)]);
        assert_eq!(callees_of(&payload).collect::<Vec<_>>(), [KindId(7), KindId(u64::MAX)]);
        assert_eq!(postcard::from_bytes::<&str>(&payload), Ok("arguments"));
    }

    #[test]
    fn a_truncated_list_has_no_callees() {
        let mut payload = Vec::new();
        append_callees(&mut payload, &[KindId(7)]);
        for start in 1..=payload.len() {
            assert_eq!(callees_of(&payload[start..]).count(), 0);
        }
    }
}
