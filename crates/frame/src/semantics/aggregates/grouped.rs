//! `GroupsAccumulator`s for checked sums, and for the minimum and maximum of floats.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, BooleanArray, PrimitiveArray,
};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::NullState;

use super::integer_sum::overflow_error;

/// Sums that fail when `overflowing_add` reports an overflow.
pub(super) fn checked_sums<T: ArrowPrimitiveType + Send>(
    data_type: DataType,
    overflowing_add: impl Fn(T::Native, T::Native) -> (T::Native, bool) + Send + Sync + 'static,
) -> Box<dyn GroupsAccumulator> {
    GroupedFold::<T, _>::boxed(data_type, T::Native::ZERO, overflowing_add)
}

/// Maximums or minimums in the total order of floats.
pub(super) fn float_extremes<T: ArrowPrimitiveType + Send>(is_max: bool) -> Box<dyn GroupsAccumulator> {
    let identity = if is_max { T::Native::MIN_TOTAL_ORDER } else { T::Native::MAX_TOTAL_ORDER };
    let fold = move |old: T::Native, new: T::Native| (if new.is_gt(old) == is_max { new } else { old }, false);
    GroupedFold::<T, _>::boxed(T::DATA_TYPE, identity, fold)
}

struct GroupedFold<T: ArrowPrimitiveType, F> {
    data_type: DataType,
    values: Vec<T::Native>,
    nulls: NullState,
    identity: T::Native,
    /// Returns a group's next value, and whether it has overflowed.
    fold: F,
}

impl<T: ArrowPrimitiveType, F> GroupedFold<T, F> {
    fn boxed(data_type: DataType, identity: T::Native, fold: F) -> Box<Self> {
        Box::new(GroupedFold { data_type, values: Vec::new(), nulls: NullState::new(), identity, fold })
    }
}

impl<T, F> GroupsAccumulator for GroupedFold<T, F>
where
    T: ArrowPrimitiveType + Send,
    F: Fn(T::Native, T::Native) -> (T::Native, bool) + Send + Sync + 'static,
{
    fn update_batch(
        &mut self,
        columns: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.values.resize(group_count, self.identity);
        let (values, fold, mut has_overflowed) = (self.values.as_mut_slice(), &self.fold, false);
        self.nulls.accumulate(groups, columns[0].as_primitive::<T>(), filter, group_count, |group, value| {
            let (next, overflows) = fold(values[group], value);
            values[group] = next;
            if overflows {
                has_overflowed = true;
            }
        });
        if has_overflowed { Err(overflow_error(&self.data_type)) } else { Ok(()) }
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], group_count: usize) -> Result<()> {
        self.update_batch(states, groups, None, group_count)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let values = PrimitiveArray::<T>::new(emit.take_needed(&mut self.values).into(), self.nulls.build(emit));
        Ok(Arc::new(values.with_data_type(self.data_type.clone())))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit)?])
    }

    fn convert_to_state(&self, columns: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let values = columns[0].as_primitive::<T>();
        let filter_mask =
            filter.and_then(|filter| NullBuffer::union(Some(&filter.values().clone().into()), filter.nulls()));
        let nulls = NullBuffer::union(values.nulls(), filter_mask.as_ref());
        Ok(vec![Arc::new(
            PrimitiveArray::<T>::new(values.values().clone(), nulls).with_data_type(self.data_type.clone()),
        )])
    }

    fn size(&self) -> usize {
        self.values.capacity() * size_of::<T::Native>() + self.nulls.size()
    }
}
