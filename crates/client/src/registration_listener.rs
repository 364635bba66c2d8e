//! Notifies the Python host when its worker has registered with a scheduler.

use std::sync::Weak;

use crate::node_client::{CurrentNode, NodeClient};

/// A callback that receives the node and its thread count after each registration, before the worker gets tasks. It
/// runs on the async runtime, and must not block.
#[derive(Debug)]
pub struct RegistrationListener(pub fn(CurrentNode, usize));

inventory::collect!(RegistrationListener);

impl RegistrationListener {
    /// Calls all listeners of the program.
    pub fn notify(node: &Weak<NodeClient>, nthreads: usize) {
        let Some(node) = node.upgrade().map(CurrentNode) else { return };
        for RegistrationListener(listen) in inventory::iter::<RegistrationListener> {
            listen(node.clone(), nthreads);
        }
    }
}
