//! The values that a service gives to its node, for spawned actors and entities.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;

type AnyValue = Arc<dyn Any + Send + Sync>;

/// At most one value of each type.
#[derive(Clone, Debug, Default)]
pub struct Resources(HashMap<TypeId, AnyValue>);

impl Resources {
    /// Adds a value, or replaces that of its type.
    pub fn insert<T: Send + Sync + 'static>(&mut self, value: T) {
        self.0.insert(TypeId::of::<T>(), Arc::new(value));
    }
}

/// The resources of a running node. Clones share them.
///
/// Values are dropped outside of the lock, since their `Drop` may ask for a resource.
#[derive(Clone)]
pub struct NodeResources(Arc<RwLock<Option<Resources>>>);

impl NodeResources {
    /// Starts with these values.
    pub fn new(resources: Resources) -> NodeResources {
        NodeResources(Arc::new(RwLock::new(Some(resources))))
    }

    /// The value of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let value = Arc::clone(self.0.read().as_ref()?.0.get(&TypeId::of::<T>())?);
        value.downcast().ok()
    }

    /// Adds a value, or replaces that of its type. After [`close`](NodeResources::close), it is dropped.
    pub fn insert<T: Send + Sync + 'static>(&self, value: T) {
        let value: AnyValue = Arc::new(value);
        let replaced = self.0.write().as_mut().map(|resources| resources.0.insert(TypeId::of::<T>(), value.clone()));
        drop(replaced);
    }

    /// Drops all values. Those that hold a handle of the node would otherwise keep themselves alive.
    pub fn close(&self) {
        let resources = self.0.write().take();
        drop(resources);
    }
}

impl Default for NodeResources {
    fn default() -> NodeResources {
        NodeResources::new(Resources::default())
    }
}
