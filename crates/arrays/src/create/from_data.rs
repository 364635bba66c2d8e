//! `from_ndarray` and `from_futures`: arrays of existing data, in this process or in the outputs of tasks.

use std::sync::Arc;

use futures::future::BoxFuture;
use ndarray::{ArrayBase, Data, Dimension};
use starling_client::Cluster;
use starling_kernels::{Chunk, DType, Dims, Element, KernelError};
use starling_macros::task;
use starling_runtime::task::{Call, Entries, Future, Linked, TaskDef, TaskResult, inventory};
use starling_runtime::value::Value;

use crate::block::{AnyBlock, Block, chunk_of_array};
use crate::error::{ArrayError, BuildError};
use crate::grid::Grid;
use crate::handle::{AnyArray, Array};
use crate::node::{Algorithm, Materialized, NodeKind};
use crate::sizes::Blocks;

/// Local blocks are passed inline in task arguments if none is larger than this; otherwise they are scattered.
const INLINE_BYTES_MAX: usize = 16 << 10;

impl<T: Element> Array<T> {
    /// An array of local data. Copies it only if `array` is borrowed or not in C order.
    ///
    /// Each computation sends the data to the workers, and resends it if a worker that holds some of it is lost.
    /// [`persist`](Array::persist) sends it only once, but the cluster then cannot recover from such a loss.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, ArrayError, Blocks};
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), ArrayError> {
    /// let x = Array::from_ndarray(&cluster, ndarray::arr2(&[[1.0, 2.0], [3.0, 4.0]]), Blocks::Auto);
    /// assert_eq!(x.sum(0).compute().await?, ndarray::arr1(&[4.0, 6.0]).into_dyn());
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn from_ndarray<S: Data<Elem = T>, D: Dimension>(
        cluster: &Cluster,
        array: ArrayBase<S, D>,
        blocks: impl Into<Blocks>,
    ) -> Array<T> {
        let shape: Dims = array.shape().into();
        Array::from_untyped(AnyArray::from_chunk(cluster, &shape, T::DTYPE, chunk_of_array(array), blocks))
    }

    /// An array whose blocks are the outputs of tasks, like Dask's `from_delayed`. `blocks` is the block grid, and
    /// `futures` are in C order. A block of the wrong shape fails the tasks that need it.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Block, Grid};
    /// use starling_runtime::task::Call;
    ///
    /// # fn year(cluster: starling_actors::Cluster, month: fn(u32) -> Call<Block<f64>>) {
    /// let months = cluster.map((1..=12).map(month)); // 721 x 1440 elements each
    /// let year = Array::from_futures(&cluster, Grid::regular(&[12 * 721, 1440], &[721, 1440]), months);
    /// # }
    /// ```
    #[track_caller]
    pub fn from_futures(cluster: &Cluster, blocks: Grid, futures: Vec<Future<Block<T>>>) -> Array<T> {
        let (shape, count) = (blocks.shape(), blocks.count());
        let kind = if futures.len() == count {
            let checked_blocks = futures.into_iter().enumerate().map(|(block_index, future)| {
                let shape: Dims = blocks.spans(block_index).iter().map(|span| span.len).collect();
                cluster.submit(import_call(future, shape))
            });
            Ok(NodeKind::Materialized(Materialized {
                dtype: T::DTYPE,
                grid: blocks.clone(),
                blocks: checked_blocks.collect(),
            }))
        } else {
            let problem = format!("{} futures do not fill the {count} blocks of shape {shape:?}", futures.len());
            Err(BuildError::Shape(problem))
        };
        Array::from_untyped(AnyArray::new_leaf(cluster, T::DTYPE, &shape, blocks, kind))
    }
}

impl AnyArray {
    /// An array of a local chunk.
    #[track_caller]
    pub(crate) fn from_chunk(
        cluster: &Cluster,
        shape: &[usize],
        dtype: DType,
        chunk: Result<Chunk, KernelError>,
        blocks: impl Into<Blocks>,
    ) -> AnyArray {
        let blocks = blocks.into().grid(shape, dtype);
        let kind = blocks.clone().and_then(|grid| {
            let algorithm = Arc::new(LocalData { elements: chunk?, grid });
            Ok(NodeKind::Submitted { inputs: Vec::new(), algorithm })
        });
        AnyArray::new_leaf(cluster, dtype, shape, blocks.unwrap_or_default(), kind)
    }
}

/// Local data, which is sent to the workers when a computation needs it.
struct LocalData {
    elements: Chunk,
    grid: Grid,
}

impl LocalData {
    /// A view of the elements of a block.
    fn block(&self, block_index: usize) -> Result<AnyBlock, KernelError> {
        let mut spans = self.grid.spans(block_index).into_iter().enumerate();
        spans
            .try_fold(self.elements.clone(), |view, (axis, span)| view.select(axis, span.start, 1, span.len))
            .map(AnyBlock)
    }
}

impl Algorithm for LocalData {
    fn name(&self) -> String {
        "from_ndarray".to_owned()
    }

    fn tasks(&self, _: &[&Grid]) -> usize {
        self.grid.count()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        _: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        Box::pin(async move {
            let blocks: Vec<AnyBlock> =
                (0..self.grid.count()).map(|block_index| self.block(block_index)).collect::<Result<_, _>>()?;
            if blocks.iter().all(|block| block.0.nbytes() <= INLINE_BYTES_MAX) {
                return Ok(blocks.into_iter().map(|block| cluster.submit(held::task(block))).collect());
            }
            Ok(cluster.scatter_many(blocks).await?)
        })
    }
}

/// The identity task, which stores an inline block, or copies a block of another job.
#[task(crate = starling_runtime, json = false, module = "starling_arrays::create::given")]
pub(crate) fn held(block: &AnyBlock) -> AnyBlock {
    block.clone()
}

/// Converts the output of a user task to an `AnyBlock`.
fn import_call<T: Element>(block: Future<Block<T>>, shape: Dims) -> Call<AnyBlock> {
    Call::new(&IMPORT_BLOCK).arg::<Block<T>>(block).arg::<DType>(T::DTYPE).arg::<Dims>(shape)
}

// `#[task]` cannot take arguments of any type. A live `Block<T>` is not an `AnyBlock`, but has the same encoding.
static IMPORT_BLOCK: TaskDef = TaskDef {
    name: "starling_arrays::create::given::read",
    signature: "(Value,DType,Dims) -> AnyBlock",
    version: 0,
    json: None,
    entries: || Entries {
        call: Arc::new(|args| {
            let block = decode_block(&args.value(0)?, args.owned(1)?, &args.owned::<Dims>(2)?);
            block.into_outcome().map(Value::live)
        }),
        items: None,
    },
};

inventory::submit! { Linked(&IMPORT_BLOCK) }

/// Decodes a block, and checks its dtype and shape.
fn decode_block(value: &Value, dtype: DType, shape: &[usize]) -> Result<AnyBlock, ArrayError> {
    let block: AnyBlock = value.encode()?.decode()?;
    if block.0.dtype() != dtype {
        return Err(KernelError::DType { expected: dtype, found: block.0.dtype() }.into());
    }
    if block.0.shape() != shape {
        let found = block.0.shape();
        return Err(ArrayError::Data(format!(
            "a task returned a block of shape {found:?}, but the array expects {shape:?}"
        )));
    }
    Ok(block)
}
