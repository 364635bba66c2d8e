//! Sums and means of floats over a sliding window frame.

use std::slice;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::Float64Type;
use datafusion::common::{ScalarValue, internal_err};
use datafusion::error::Result;
use datafusion::logical_expr::Accumulator;

/// Counts NaNs and infinities separately, because they cannot be retracted from a sum.
#[derive(Debug)]
pub(super) struct SlidingFloats {
    finite: Box<dyn Accumulator>,
    nans: i64,
    positive_infinities: i64,
    negative_infinities: i64,
}

impl SlidingFloats {
    pub(super) fn new(finite: Box<dyn Accumulator>) -> SlidingFloats {
        SlidingFloats { finite, nans: 0, positive_infinities: 0, negative_infinities: 0 }
    }

    /// Adds `sign` to the count of each value that is not finite, and returns the values with NULL in their place.
    fn count_non_finite(&mut self, column: &ArrayRef, sign: i64) -> ArrayRef {
        let values = column.as_primitive::<Float64Type>();
        if values.values().iter().all(|value| value.is_finite()) {
            return Arc::clone(column);
        }
        for value in values.iter().flatten() {
            self.nans += sign * i64::from(value.is_nan());
            self.positive_infinities += sign * i64::from(value == f64::INFINITY);
            self.negative_infinities += sign * i64::from(value == f64::NEG_INFINITY);
        }
        Arc::new(values.unary_opt::<_, Float64Type>(|value| value.is_finite().then_some(value)))
    }
}

impl Accumulator for SlidingFloats {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let finite = self.count_non_finite(&columns[0], 1);
        self.finite.update_batch(slice::from_ref(&finite))
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let finite = self.count_non_finite(&columns[0], -1);
        self.finite.retract_batch(slice::from_ref(&finite))
    }

    fn supports_retract_batch(&self) -> bool {
        self.finite.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        match (self.nans, self.positive_infinities, self.negative_infinities) {
            (0, 0, 0) => self.finite.evaluate(),
            (0, _, 0) => Ok(f64::INFINITY.into()),
            (0, 0, _) => Ok(f64::NEG_INFINITY.into()),
            _ => Ok(f64::NAN.into()),
        }
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.finite.size()
    }
}
