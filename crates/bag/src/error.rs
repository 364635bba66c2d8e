//! Errors of bags.

use starling_core::failure::{FailureCause, TaskFailure};
use starling_runtime::task::ClientError;
use starling_runtime::value::CodecError;

use crate::csv_files::CsvError;
use starling_files::input::ReadError;

/// An error from computing a bag. No partial result is stored. If a node was lost, a retry may succeed.
#[derive(Debug, thiserror::Error)]
pub enum BagError {
    /// A task failed, or the client cannot reach the cluster.
    #[error(transparent)]
    Client(Box<ClientError>),
    /// The files have different columns, or lack a column of the items' type.
    #[error(transparent)]
    Csv(#[from] CsvError),
    /// A record does not fit the items' type, or a file cannot be written.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A captured value or an item cannot be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The workers returned items of another type than the bag's.
    #[error("cannot decode the bag's items: {0}")]
    Items(FailureCause),
    /// The step needs the item type, which workers learn only from a closure. This affects records read from files, and
    /// persisted or shuffled items that are written as JSON or Avro. Nothing was computed.
    #[error(
        "the items have no type yet at this step, as after a file was read or a bag persisted: put a \
         map(task!(|item: Item| item)), with their type, before it"
    )]
    Untyped,
    /// Two bags cannot be zipped, since they have different numbers of partitions.
    #[error(
        "bags of {left} and of {right} partitions cannot be zipped: give them the same partitioning, such as repartition(1) \
         before their common steps"
    )]
    Unaligned {
        /// The number of partitions of the left bag.
        left: usize,
        /// The number of partitions of the right bag.
        right: usize,
    },
    /// The sample is larger than the bag.
    #[error(
        "{wanted} items cannot be chosen out of {total}: ask for fewer, or sample with replacement (choices) if there \
         are any"
    )]
    TooFew {
        /// The number of items to choose.
        wanted: u64,
        /// The number of items in the bag.
        total: u64,
    },
    /// The bag is not deterministic: it gave different items when recomputed.
    #[error(
        "the bag has different items each time that it is computed: persist it first, and choose from the persisted \
         bag"
    )]
    Unsteady,
    /// The sum of integers does not fit into its type of 64 bits.
    #[error(
        "the sum does not fit into {type_name}: map the items to f64 for an approximate sum, or fold them into an i128"
    )]
    Overflow {
        /// The name of that type.
        type_name: &'static str,
    },
}

impl From<ClientError> for BagError {
    fn from(error: ClientError) -> BagError {
        BagError::Client(Box::new(error))
    }
}

impl BagError {
    /// The cause in one line. If the task itself returned an error, the line does not name the task.
    pub fn reason(&self) -> String {
        match self {
            BagError::Client(error) => match &**error {
                ClientError::Failed(TaskFailure { cause: FailureCause::Error { message, sources }, .. }) => {
                    sources.iter().fold(message.clone(), |text, source| text + ": " + source)
                }
                other => other.to_string(),
            },
            other => other.to_string(),
        }
    }
}
