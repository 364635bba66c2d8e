//! A checked sum accumulator for integers, durations and decimals, over one group or window frame.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{HashMap, ScalarValue, exec_datafusion_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::Accumulator;

pub(super) fn overflow_error(sum: &DataType) -> DataFusionError {
    match sum {
        DataType::Duration(_) => exec_datafusion_err!("a sum overflows {sum}: write sum(extract(epoch FROM x))"),
        DataType::Decimal128(..) => exec_datafusion_err!("a sum overflows {sum}: write sum(CAST(x AS DOUBLE))"),
        _ => exec_datafusion_err!(
            "a sum of integers overflows 64 bits: write sum(CAST(x AS DECIMAL(38, 0))) for 38 digits"
        ),
    }
}

pub(super) fn exceeds_38_digits(number: i128) -> bool {
    number.unsigned_abs() >= 10_u128.pow(38)
}

fn checked_sum<N: Into<i128>>(mut values: impl Iterator<Item = N>) -> Option<i128> {
    match size_of::<N>() < size_of::<i128>() {
        true => Some(values.map(Into::into).sum()),
        false => values.try_fold(0_i128, |sum, value| sum.checked_add(value.into())),
    }
}

#[derive(Debug)]
pub(super) struct IntegerSum<T: ArrowPrimitiveType> {
    data_type: DataType,
    /// Wider than the result, since a frame gains its new rows before it loses the old ones.
    total: i128,
    /// The number of values, without NULLs.
    count: i64,
    /// For `DISTINCT`, how often each value occurs.
    value_counts: Option<HashMap<T::Native, i64>>,
}

impl<T: ArrowPrimitiveType<Native: Into<i128> + Hash + Eq>> IntegerSum<T> {
    pub(super) fn new(data_type: DataType, is_distinct: bool) -> IntegerSum<T> {
        IntegerSum { data_type, total: 0, count: 0, value_counts: is_distinct.then(HashMap::default) }
    }

    /// Adds the values if `sign` is 1, and removes them if it is -1.
    fn add(&mut self, values: &ArrayRef, sign: i64) -> Result<()> {
        let values = values.as_primitive::<T>();
        let numbers = values.values();
        let sum = match (&mut self.value_counts, values.nulls()) {
            (None, None) => checked_sum(numbers.iter().copied()),
            (None, Some(nulls)) => checked_sum(nulls.valid_indices().map(|row| numbers[row])),
            (Some(value_counts), _) => {
                let is_first_or_last = |value: &T::Native| {
                    let count = value_counts.entry(*value).or_default();
                    *count += sign;
                    *count == sign || (*count == 0 && value_counts.remove(value).is_some())
                };
                checked_sum(values.iter().flatten().filter(is_first_or_last))
            }
        };
        let total = sum.and_then(|sum| self.total.checked_add(sum.checked_mul(sign.into())?));
        self.total = total.ok_or_else(|| overflow_error(&self.data_type))?;
        self.count += sign * (values.len() - values.null_count()) as i64;
        Ok(())
    }
}

impl<T: ArrowPrimitiveType<Native: Into<i128> + TryFrom<i128> + Hash + Eq> + Debug> Accumulator for IntegerSum<T> {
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
        match self.value_counts {
            Some(_) => states[0].as_list::<i32>().iter().flatten().try_for_each(|values| self.add(&values, 1)),
            None => self.add(&states[0], 1),
        }
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Some(value_counts) = &self.value_counts else { return Ok(vec![self.evaluate()?]) };
        let values =
            PrimitiveArray::<T>::from_iter_values(value_counts.keys().copied()).with_data_type(self.data_type.clone());
        Ok(vec![SingleRowListArrayBuilder::new(Arc::new(values)).build_list_scalar()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let total = T::Native::try_from(self.total).ok().filter(|_| !exceeds_38_digits(self.total));
        let total = total.ok_or_else(|| overflow_error(&self.data_type))?;
        ScalarValue::new_primitive::<T>((self.count > 0).then_some(total), &self.data_type)
    }

    fn size(&self) -> usize {
        size_of_val(self)
            + self
                .value_counts
                .as_ref()
                .map_or(0, |value_counts| value_counts.capacity() * size_of::<(T::Native, i64)>())
    }
}
