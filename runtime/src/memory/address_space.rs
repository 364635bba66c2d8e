//! Keeps the process within `ulimit -v` and `ulimit -d`, beyond which a failed allocation aborts it.
//!
//! These limits apply to all workers in the process together, and also count memory that is only reserved, so the
//! per-worker memory limits do not enforce them.

use crate::os::proc::{ProcFs, ProcessStatus, SoftLimits};

/// The bytes that the process may still map; `None` without a limit.
pub(crate) fn address_space_left() -> Option<u64> {
    remaining_bytes(ProcFs::system().soft_limits(), &ProcFs::system().status()?)
}

fn remaining_bytes(limits: SoftLimits, status: &ProcessStatus) -> Option<u64> {
    let pairs = [limits.address_space_bytes.zip(status.virtual_bytes()), limits.data_bytes.zip(status.data_bytes())];
    pairs.into_iter().flatten().map(|(limit, used)| limit.saturating_sub(used)).min()
}

/// The address space of a process that has a limit.
#[derive(Clone, Copy)]
pub(crate) struct AddressSpace {
    left_at_start: u64,
}

/// The response to low address space.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ShortageResponse {
    /// Bytes to spill.
    pub(super) excess: u64,
    /// True if new outputs have to go straight to disk.
    pub(super) is_short: bool,
}

impl AddressSpace {
    /// `None` without a limit.
    pub(crate) fn of_process() -> Option<AddressSpace> {
        address_space_left().map(|left_at_start| AddressSpace { left_at_start })
    }

    /// True if new outputs have to go straight to disk now.
    pub(crate) fn is_short(&self) -> bool {
        address_space_left().is_some_and(|left| self.shortage(left).is_short)
    }

    /// The response when `left` bytes remain. A third of the space is reserved for transfers and running tasks.
    pub(super) fn shortage(&self, left: u64) -> ShortageResponse {
        let reserve = self.left_at_start / 3;
        ShortageResponse { excess: reserve.saturating_sub(left), is_short: left < reserve / 2 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tighter_rlimit_applies() {
        let status = ProcessStatus("VmSize:\t 3 kB\nVmData:\t 1 kB\n".to_owned());
        let left = |address_space_bytes, data_bytes| {
            remaining_bytes(SoftLimits { address_space_bytes, data_bytes, ..SoftLimits::default() }, &status)
        };
        assert_eq!(left(None, None), None);
        assert_eq!((left(Some(8192), None), left(Some(8192), Some(2048))), (Some(5120), Some(1024)));
    }

    #[test]
    fn outputs_spill_in_the_last_third_and_bypass_memory_in_the_last_sixth() {
        let shortages = [300, 200, 100].map(|left| AddressSpace { left_at_start: 900 }.shortage(left));
        assert_eq!(shortages.map(|it| (it.excess, it.is_short)), [(0, false), (100, false), (200, true)]);
    }
}
