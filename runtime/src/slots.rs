//! A type map: at most one lazily initialized value of each type.
//!
//! Clients and nodes use it to hold the state of higher layers, whose types they do not know.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// A lazily initialized value.
type ValueSlot = Arc<OnceLock<Arc<dyn Any + Send + Sync>>>;

/// Holds at most one value of each type.
#[derive(Default)]
pub struct Slots {
    values: Mutex<HashMap<TypeId, ValueSlot>>,
}

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for Slots {}
impl std::panic::UnwindSafe for Slots {}

impl Slots {
    /// The value of type `T`, initialized by `init` on first use. `init` may request values of other types.
    pub fn get_or_init<T: Send + Sync + 'static>(&self, init: impl FnOnce() -> T) -> Arc<T> {
        let slot = {
            let mut values = self.values.lock();
            Arc::clone(values.entry(TypeId::of::<T>()).or_default())
        };
        let value = Arc::clone(slot.get_or_init(|| Arc::new(init())));
        value.downcast().unwrap_or_else(|_| unreachable!("a slot holds a value of its own type"))
    }
}

impl std::fmt::Debug for Slots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let len = self.values.lock().len();
        write!(f, "Slots({len})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_initialized_once() {
        let slots = Slots::default();
        let first = slots.get_or_init(|| 7_u32);
        let second = slots.get_or_init(|| 8_u32);
        assert!(Arc::ptr_eq(&first, &second) && *second == 7);
        assert_eq!(*slots.get_or_init(|| format!("{} again", slots.get_or_init(|| 9_u32))), "7 again");
    }
}
