//! The memory pool of a node's operators.
//!
//! Spillable operators, such as sorts, get equal shares. At least a quarter of the pool is left for unspillable
//! operators, and for the merge and write phases of sorts. Otherwise two concurrent sorts could fill the pool, and
//! then neither could spill.

use std::fmt;

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation, human_readable_size,
};
use parking_lot::{Mutex, MutexGuard};

/// A limit on the memory of all operators together.
#[derive(Debug)]
pub(crate) struct OperatorPool {
    limit: usize,
    usage: Mutex<PoolUsage>,
}

/// The bytes that operators have reserved.
#[derive(Debug, Default)]
struct PoolUsage {
    /// The number of operators that can spill.
    spillable_consumers: usize,
    /// The bytes reserved by spillable operators.
    spillable: usize,
    /// The bytes reserved by unspillable operators.
    unspillable: usize,
}

impl OperatorPool {
    pub(crate) fn new(limit: usize) -> OperatorPool {
        OperatorPool { limit, usage: Mutex::default() }
    }

    fn usage(&self) -> MutexGuard<'_, PoolUsage> {
        self.usage.lock()
    }
}

impl PoolUsage {
    /// The maximum reservation of one spillable operator.
    fn fair_share(&self, limit: usize) -> usize {
        limit.saturating_sub(self.unspillable.max(limit / 4)) / self.spillable_consumers.max(1)
    }
}

impl MemoryPool for OperatorPool {
    fn name(&self) -> &str {
        "operators"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.usage().spillable_consumers += usize::from(consumer.can_spill());
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        let mut usage = self.usage();
        usage.spillable_consumers = usage.spillable_consumers.saturating_sub(usize::from(consumer.can_spill()));
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        let mut usage = self.usage();
        let reserved_bytes =
            if reservation.consumer().can_spill() { &mut usage.spillable } else { &mut usage.unspillable };
        *reserved_bytes += additional;
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        let mut usage = self.usage();
        let reserved_bytes =
            if reservation.consumer().can_spill() { &mut usage.spillable } else { &mut usage.unspillable };
        *reserved_bytes = reserved_bytes.saturating_sub(shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        let mut usage = self.usage();
        let free = self.limit.saturating_sub(usage.spillable + usage.unspillable);
        let (reserved_bytes, available) = if reservation.consumer().can_spill() {
            let available = usage.fair_share(self.limit).saturating_sub(reservation.size()).min(free);
            (&mut usage.spillable, available)
        } else {
            (&mut usage.unspillable, free)
        };
        if additional > available {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "{} has {} and needs {} more, but {} of {} are left for it",
                reservation.consumer().name(),
                human_readable_size(reservation.size()),
                human_readable_size(additional),
                human_readable_size(available),
                human_readable_size(self.limit),
            )));
        }
        *reserved_bytes += additional;
        Ok(())
    }

    fn reserved(&self) -> usize {
        let usage = self.usage();
        usage.spillable + usage.unspillable
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.limit)
    }
}

impl fmt::Display for OperatorPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({})", self.name(), human_readable_size(self.limit))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn operators_that_spill_leave_room_for_merging() {
        let pool: Arc<dyn MemoryPool> = Arc::new(OperatorPool::new(1600));
        let sorts = ["a", "b"].map(|name| MemoryConsumer::new(name).with_can_spill(true).register(&pool));
        for sort in &sorts {
            sort.try_grow(600).unwrap();
            assert!(sort.try_grow(1).unwrap_err().to_string().contains("needs 1"));
        }
        let merge = MemoryConsumer::new("merge").register(&pool);
        merge.try_grow(400).unwrap();
        assert!(merge.try_grow(1).is_err());
        sorts[0].free();
        merge.try_grow(600).unwrap();
        assert_eq!(pool.reserved(), 1600);
        drop((sorts, merge));
        assert_eq!(pool.reserved(), 0);
        // A single operator may use the whole spillable share.
        MemoryConsumer::new("c").with_can_spill(true).register(&pool).try_grow(1200).unwrap();
    }
}
