//! `to_futures`: exposes an array's blocks as futures for user tasks, like Dask's `to_delayed`.

use std::sync::Arc;

use starling_core::failure::FailureCause;
use starling_kernels::Element;
use starling_runtime::task::{Call, Entries, Future, Linked, TaskDef, inventory};
use starling_runtime::value::{Encoded, Value};

use crate::block::{AnyBlock, Block};
use crate::error::ArrayError;
use crate::handle::Array;
use crate::run::materialize;

impl<T: Element> Array<T> {
    /// Submits the tasks, and returns one future per block for use in your own tasks. The blocks are in C order, and
    /// [`grid`](crate::AnyArray::grid) gives their positions.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, ArrayError, Block};
    /// use starling_runtime::task::{Call, Future};
    ///
    /// # async fn run(x: Array<f64>, draw: fn(Future<Block<f64>>) -> Call<String>) -> Result<(), ArrayError> {
    /// let blocks = x.to_futures().await?;
    /// let pictures = x.cluster().map(blocks.into_iter().map(draw));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error in the expression, or the loss of the cluster. A failed task is reported by its future.
    pub async fn to_futures(&self) -> Result<Vec<Future<Block<T>>>, ArrayError> {
        let materialized = materialize(self.untyped()).await?;
        let calls = materialized.blocks.iter().cloned().map(|block| Call::new(&EXPORT_BLOCK).arg::<AnyBlock>(block));
        Ok(self.cluster().submit_all(calls).await)
    }
}

// `#[task]` cannot return encoded values. A live `AnyBlock` is not a `Block<T>`, but has the same encoding.
static EXPORT_BLOCK: TaskDef = TaskDef {
    name: concat!(module_path!(), "::give"),
    signature: "(AnyBlock) -> Block<T>",
    version: 0,
    json: None,
    entries: || Entries {
        call: Arc::new(|args| {
            let encoded = Encoded::of(&*args.shared::<AnyBlock>(0)?);
            encoded.map(Value::Encoded).map_err(|error| FailureCause::Codec { message: error.to_string() })
        }),
        items: None,
    },
};

inventory::submit! { Linked(&EXPORT_BLOCK) }
