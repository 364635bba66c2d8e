//! Size checks that reject oversized expression results before they are allocated.
//!
//! DataFusion accounts for the memory of operators but not of expressions, and a failed allocation aborts the process.
//! So functions whose results can be much larger than their arguments (`function`) first estimate their size
//! (`estimate`). Plans also check the operands of `||`, and constants that are repeated for each row (`operand`).
//!
//! A call with a large constant result stays in the plan (`folding`), and is checked where it runs.

mod capacity;
mod estimate;
mod folding;
mod function;
mod operand;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::human_readable_size;
use datafusion::logical_expr::ColumnarValue;
use starling_client::CurrentNode;
use starling_runtime::memory::SystemLimits;

pub(crate) use self::capacity::BoundedCapacities;
pub(crate) use self::folding::limit_folding;
pub(crate) use self::function::limit_functions;
pub(crate) use self::operand::{with_checked_operands, with_checked_projections};
use super::memory::operators_bytes;

/// Values of up to this size are always allowed.
const UNCHECKED_BYTES_MAX: usize = 2 << 20;

/// Values of up to this size are allowed under any memory limit, if the process has enough free memory.
const MODERATE_BYTES_MAX: usize = 16 << 20;

/// A value exists in this many copies at once: in the function's buffer, as its result, and in the operator.
const COPIES: usize = 4;

/// A client allows values of up to its memory divided by this. The rest belongs to the user's program.
const CLIENT_DIVISOR: usize = 8;

/// The memory that the system allows this process.
static PROCESS_BYTES_MAX: LazyLock<usize> =
    LazyLock::new(|| SystemLimits::read().of_each(1).map_or(usize::MAX, |(bytes, _)| bytes as usize));

/// The bytes of all values that the threads of this process are computing.
static RESERVED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Reserves memory for a value while it is computed.
struct ValueReservation(usize);

impl ValueReservation {
    /// Reserves `bytes` for a batch of `subject`; `None` if the size is too small to track.
    fn new(subject: &str, bytes: usize, rows: usize) -> Result<Option<ValueReservation>> {
        if bytes <= UNCHECKED_BYTES_MAX {
            return Ok(None);
        }
        let process_max = *PROCESS_BYTES_MAX;
        let (role, value_max) = match CurrentNode::get() {
            Some(node) => ("worker", operators_bytes(node.memory()).unwrap_or(process_max / COPIES)),
            None => ("client", process_max / CLIENT_DIVISOR),
        };
        if bytes > value_max.max(MODERATE_BYTES_MAX) {
            return Err(too_large_error(
                subject,
                bytes,
                rows,
                &format!("this {role} allows {}", human_readable_size(value_max)),
            ));
        }
        let reserved = RESERVED_BYTES.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        let reservation = ValueReservation(bytes);
        let heap_bytes = starling_runtime::os::heap_bytes().unwrap_or_default() as usize;
        if reserved.saturating_mul(COPIES) > process_max.saturating_sub(heap_bytes) {
            return Err(too_large_error(subject, bytes, rows, &format!("this {role} has too little memory left")));
        }
        Ok(Some(reservation))
    }
}

impl Drop for ValueReservation {
    fn drop(&mut self) {
        RESERVED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// Fails if there is no memory for a copy of `value` as an array of `rows` rows.
pub(crate) fn check_value(subject: &str, value: &ColumnarValue, rows: usize) -> Result<()> {
    ValueReservation::new(subject, estimate::total_bytes(value, rows) as usize, rows).map(drop)
}

/// As [`check_value`], for an operand of `||`. The other operand may be as large, and the result has the size of both.
pub(crate) fn check_operand(subject: &str, value: &ColumnarValue, rows: usize) -> Result<()> {
    let _other_operand = ValueReservation::new(subject, estimate::total_bytes(value, rows) as usize, rows)?;
    check_value(subject, value, rows)
}

fn too_large_error(subject: &str, bytes: usize, rows: usize, limit: &str) -> DataFusionError {
    let size = human_readable_size(bytes);
    DataFusionError::ResourcesExhausted(match rows {
        1 => format!("{subject} needs {size} for one value, and {limit}: make the value smaller"),
        _ => format!(
            "{subject} needs {size} for {rows} rows, and {limit}: make the values smaller, or compute fewer at a \
             time with SET datafusion.execution.batch_size"
        ),
    })
}
