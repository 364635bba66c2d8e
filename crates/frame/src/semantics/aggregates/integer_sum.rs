//! The sum of 64-bit integers of one group or window frame.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{HashMap, ScalarValue, exec_datafusion_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::Accumulator;

pub(super) fn overflow() -> DataFusionError {
    exec_datafusion_err!("a sum of integers overflows 64 bits: write sum(CAST(x AS DECIMAL(38, 0))) for 38 digits")
}

#[derive(Debug)]
pub(super) struct IntegerSum<T: ArrowPrimitiveType> {
    /// Wider than the result, since a frame gains its new rows before it loses the old ones.
    total: i128,
    /// The number of values, without NULLs.
    count: i64,
    /// For `DISTINCT`, how often each value occurs.
    copies: Option<HashMap<T::Native, i64>>,
}

impl<T: ArrowPrimitiveType<Native: Into<i128> + Hash + Eq>> IntegerSum<T> {
    pub(super) fn new(is_distinct: bool) -> IntegerSum<T> {
        IntegerSum { total: 0, count: 0, copies: is_distinct.then(HashMap::default) }
    }

    /// Adds the values if `sign` is 1, and removes them if it is -1.
    fn add(&mut self, values: &ArrayRef, sign: i64) {
        let values = values.as_primitive::<T>();
        let numbers = values.values();
        let sum: i128 = match (&mut self.copies, values.nulls()) {
            (None, None) => numbers.iter().copied().map(Into::<i128>::into).sum(),
            (None, Some(nulls)) => nulls.valid_indices().map(|row| numbers[row]).map(Into::<i128>::into).sum(),
            (Some(copies), _) => {
                let is_first_or_last = |value: &T::Native| {
                    let count = copies.entry(*value).or_default();
                    *count += sign;
                    *count == sign || (*count == 0 && copies.remove(value).is_some())
                };
                values.iter().flatten().filter(is_first_or_last).map(Into::<i128>::into).sum()
            }
        };
        self.total += i128::from(sign) * sum;
        self.count += sign * (values.len() - values.null_count()) as i64;
    }
}

impl<T: ArrowPrimitiveType<Native: Into<i128> + TryFrom<i128> + Hash + Eq> + Debug> Accumulator for IntegerSum<T> {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(&columns[0], 1);
        Ok(())
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(&columns[0], -1);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        match self.copies {
            Some(_) => states[0].as_list::<i32>().iter().flatten().for_each(|values| self.add(&values, 1)),
            None => self.add(&states[0], 1),
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Some(copies) = &self.copies else { return Ok(vec![self.evaluate()?]) };
        let values = PrimitiveArray::<T>::from_iter_values(copies.keys().copied());
        Ok(vec![SingleRowListArrayBuilder::new(Arc::new(values)).build_list_scalar()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let total = T::Native::try_from(self.total).map_err(|_| overflow())?;
        ScalarValue::new_primitive::<T>((self.count > 0).then_some(total), &T::DATA_TYPE)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.copies.as_ref().map_or(0, |copies| copies.capacity() * size_of::<(T::Native, i64)>())
    }
}
