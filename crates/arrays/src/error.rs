//! The error types of this crate.

use std::fmt;
use std::panic::Location;
use std::sync::Arc;

use starling_bag::BagError;
use starling_bag::ReadError;
#[cfg(feature = "frame-common")]
use starling_frame_common::FrameError;
use starling_kernels::{DType, Dims, KernelError};
use starling_runtime::task::ClientError;
use starling_runtime::value::CodecError;

/// The reason why an array cannot be computed. No state was changed. Retrying may help if a node was lost; all other
/// errors are deterministic.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArrayError {
    /// The expression is invalid. Nothing was computed.
    #[error("{problem} (built at {place})")]
    Built {
        /// The error.
        #[source]
        problem: Arc<BuildError>,
        /// The source location of the call.
        place: Place,
    },
    /// A task failed, or the client cannot reach the cluster.
    #[error(transparent)]
    Client(Arc<ClientError>),
    /// A closure's captured value cannot be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A file or store cannot be read or written.
    #[error("{path}: {reason}")]
    File {
        /// The file or store.
        path: String,
        /// The problem, and what to do.
        reason: String,
    },
    /// There is no Zarr array at a path or URL. An array that exists but cannot be read is an [`ArrayError::File`].
    #[error("{path}: there is no Zarr array: correct the path, and make sure that every worker has the array under it")]
    Missing {
        /// The path or URL.
        path: String,
    },
    /// A bag cannot be computed, or a file cannot be found, read or written.
    #[error(transparent)]
    Bag(Arc<BagError>),
    /// A data frame cannot be computed.
    #[cfg(feature = "frame-common")]
    #[error(transparent)]
    Frame(Arc<FrameError>),
    /// A kernel failed in this process.
    #[error(transparent)]
    Kernel(#[from] KernelError),
    /// The data is invalid for this computation.
    #[error("{0}")]
    Data(String),
}

/// An error in an expression, detected when it is built.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum BuildError {
    /// The shapes of two arrays cannot be broadcast together.
    #[error("shapes {left:?} and {right:?} do not broadcast: axis {axis} has {here}, the other {there}")]
    Broadcast {
        /// The shape of the left array.
        left: Dims,
        /// The shape of the right array.
        right: Dims,
        /// The first incompatible axis, numbered as in the left array.
        axis: isize,
        /// The length of the axis on the left.
        here: usize,
        /// The length of the axis on the right.
        there: usize,
    },
    /// There is no such axis.
    #[error(
        "axis {axis} does not exist: the array has the shape {shape:?}, so its axes are {}",
        describe_valid_axes(shape)
    )]
    Axis {
        /// The axis.
        axis: isize,
        /// The shape of the array.
        shape: Dims,
    },
    /// A shape or block grid is invalid for the array.
    #[error("{0}")]
    Shape(String),
    /// An operation does not exist for the type.
    #[error(transparent)]
    Kernel(#[from] KernelError),
    /// The elements have another type.
    #[error("the elements are {found}, not {expected}: convert them with astype")]
    DType {
        /// The type that is needed.
        expected: DType,
        /// The type of the elements.
        found: DType,
    },
    /// A value that a closure has captured cannot be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// Two arrays belong to different clusters.
    #[error("the arrays belong to different clusters: compute one of them, and make an array of the result")]
    Clusters,
}

fn describe_valid_axes(shape: &[usize]) -> String {
    match shape.len() {
        0 => "none".to_owned(),
        count => format!("0 to {} and -{count} to -1", count - 1),
    }
}

/// The source location (file and line) of a call in the user's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place(&'static Location<'static>);

impl Place {
    /// The caller's location.
    #[track_caller]
    pub(crate) fn here() -> Place {
        Place(Location::caller())
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0.file(), self.0.line())
    }
}

impl ArrayError {
    /// A build error at the caller's location.
    #[track_caller]
    pub(crate) fn built(problem: impl Into<BuildError>) -> ArrayError {
        ArrayError::Built { problem: Arc::new(problem.into()), place: Place::here() }
    }
}

impl From<ClientError> for ArrayError {
    fn from(error: ClientError) -> ArrayError {
        ArrayError::Client(Arc::new(error))
    }
}

impl From<BagError> for ArrayError {
    fn from(error: BagError) -> ArrayError {
        ArrayError::Bag(Arc::new(error))
    }
}

impl From<ReadError> for ArrayError {
    fn from(error: ReadError) -> ArrayError {
        BagError::from(error).into()
    }
}

#[cfg(feature = "frame-common")]
impl From<FrameError> for ArrayError {
    fn from(error: FrameError) -> ArrayError {
        ArrayError::Frame(Arc::new(error))
    }
}
