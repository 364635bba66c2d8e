//! The mean of durations. It uses a 128-bit sum, because 64 bits of nanoseconds overflow at 292 years.

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Int64Type, UInt64Type};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::Accumulator;
use datafusion::logical_expr::utils::format_state_name;

#[derive(Debug)]
pub(super) struct DurationMean {
    data_type: DataType,
    total: i128,
    count: i128,
}

impl DurationMean {
    pub(super) fn new(data_type: DataType) -> DurationMean {
        DurationMean { data_type, total: 0, count: 0 }
    }

    pub(super) fn state_fields(name: &str) -> Vec<FieldRef> {
        let field = |state, data_type| Field::new(format_state_name(name, state), data_type, true).into();
        vec![field("count", DataType::UInt64), field("sum", DataType::Decimal128(38, 0))]
    }

    /// Adds the values if `sign` is 1, and removes them if it is -1.
    fn add(&mut self, durations: &ArrayRef, sign: i128) -> Result<()> {
        for ticks in cast(durations, &DataType::Int64)?.as_primitive::<Int64Type>().iter().flatten() {
            self.total += sign * i128::from(ticks);
            self.count += sign;
        }
        Ok(())
    }
}

impl Accumulator for DurationMean {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(&columns[0], 1)
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(&columns[0], -1)
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        // The cast fails for the state of a worker with DataFusion's function, whose sum may have wrapped around.
        let totals = datafusion::common::cast::as_primitive_array::<Decimal128Type>(&states[1])?;
        self.total += totals.iter().flatten().sum::<i128>();
        self.count += states[0].as_primitive::<UInt64Type>().iter().flatten().map(i128::from).sum::<i128>();
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::from(self.count as u64), ScalarValue::Decimal128(Some(self.total), 38, 0)])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::Int64(self.total.checked_div(self.count).map(|mean| mean as i64)).cast_to(&self.data_type)
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}
