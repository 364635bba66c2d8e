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
    available_at_start: u64,
}

/// The response to low address space.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ShortageResponse {
    /// Bytes to spill.
    pub(super) excess: u64,
    /// True if new outputs have to go straight to disk.
    pub(super) is_memory_low: bool,
}

impl AddressSpace {
    /// `None` without a limit.
    pub(crate) fn of_process() -> Option<AddressSpace> {
        address_space_left().map(|available_at_start| AddressSpace { available_at_start })
    }

    /// True if new outputs have to go straight to disk now.
    pub(crate) fn is_memory_low(&self) -> bool {
        address_space_left().is_some_and(|available| self.shortage(available).is_memory_low)
    }

    /// The response when `available` bytes remain. A third of the space is reserved for transfers and running tasks.
    pub(super) fn shortage(&self, available: u64) -> ShortageResponse {
        let reserve = self.available_at_start / 3;
        ShortageResponse { excess: reserve.saturating_sub(available), is_memory_low: available < reserve / 2 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tighter_rlimit_applies() {
        let status = ProcessStatus("VmSize:\t 3 kB\nVmData:\t 1 kB\n".to_owned());
        let available = |address_space_bytes, data_bytes| {
            remaining_bytes(SoftLimits { address_space_bytes, data_bytes, ..SoftLimits::default() }, &status)
        };
        assert_eq!(available(None, None), None);
        assert_eq!((available(Some(8192), None), available(Some(8192), Some(2048))), (Some(5120), Some(1024)));
    }

    #[test]
    fn outputs_spill_in_the_last_third_and_bypass_memory_in_the_last_sixth() {
        let shortages = [300, 200, 100].map(|available| AddressSpace { available_at_start: 900 }.shortage(available));
        assert_eq!(shortages.map(|it| (it.excess, it.is_memory_low)), [(0, false), (100, false), (200, true)]);
    }
}
