//! The empty block store that a client exposes to its peers.

use starling_core::ids::TaskId;
use starling_runtime::mesh::BlockStore;
use starling_runtime::value::Encoded;

/// A store without values, which accepts none.
pub struct NoOutputs;

impl BlockStore for NoOutputs {
    fn get(&self, _: TaskId) -> Option<Encoded> {
        None
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Err("the node has no worker".to_owned())
    }
}
