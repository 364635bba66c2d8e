//! Evaluates einsum expressions, to which all products are lowered. Axes with the same label are matched, and labels
//! that the result lacks are summed over.

use std::collections::HashMap;

use starling_kernels::reduce::Fold;
use starling_kernels::{DType, Op, Reduction};

use super::contraction::contract_nodes;
use super::matrices::ProductAxes;
use crate::error::BuildError;
use crate::handle::AnyArray;
use crate::sizes::auto_len;
use crate::sorting::blocks::only_input;

/// An axis label: a letter, or a number above all letters.
pub(super) type AxisLabel = u32;

/// The first label that is not a letter.
pub(super) const FIRST_ELLIPSIS_LABEL: AxisLabel = char::MAX as AxisLabel + 1;

/// Labels for the axes of an ellipsis. They count from the last axis, so that trailing axes match, as in broadcasting.
pub(super) fn ellipsis_labels(count: usize) -> Vec<AxisLabel> {
    (0..count as AxisLabel).rev().map(|position| FIRST_ELLIPSIS_LABEL + position).collect()
}

/// An array with a label for each axis.
#[derive(Clone)]
pub(super) struct LabelledArray {
    pub(super) array: AnyArray,
    pub(super) labels: Vec<AxisLabel>,
}

/// Multiplies the factors, and sums over all labels that are not in `result`. Factors are multiplied from left to
/// right, and a label is summed over as soon as no remaining factor has it.
///
/// Axes with the same label must have the same length, or length 1. Each label of the result must occur in a factor.
#[track_caller]
pub(super) fn product(factors: Vec<LabelledArray>, result: &[AxisLabel]) -> AnyArray {
    for factor in &factors {
        if factor.array.check().is_err() {
            return factor.array.clone();
        }
    }
    let lens = match (label_lengths(&factors), factors.first()) {
        (Ok(lens), _) => lens,
        (Err(problem), Some(first)) => return first.array.derive(&[], |_, _| Err(problem)),
        (Err(_), None) => unreachable!("a product has a first array"),
    };
    let mut remaining: Vec<LabelledArray> = Vec::with_capacity(factors.len());
    for factor in factors {
        remaining.push(factor.normalize(&lens));
    }
    remaining.reverse();
    let mut product = remaining.pop().unwrap_or_else(|| unreachable!("a product has a first array"));
    while let Some(next) = remaining.pop() {
        let is_kept =
            |label: AxisLabel| result.contains(&label) || remaining.iter().any(|other| other.labels.contains(&label));
        let reduced = product.sum_axes(|label| is_kept(label) || next.labels.contains(&label));
        let next = next.sum_axes(|label| is_kept(label) || reduced.labels.contains(&label));
        product = multiply_labelled(reduced, next, &is_kept);
    }
    product.sum_axes(|label| result.contains(&label)).align_to(result)
}

/// The axis length for each label.
fn label_lengths(factors: &[LabelledArray]) -> Result<HashMap<AxisLabel, usize>, BuildError> {
    let mut lens: HashMap<AxisLabel, usize> = HashMap::new();
    for LabelledArray { array, labels } in factors {
        let shape = array.shape();
        for (axis, (label, len)) in labels.iter().zip(&shape).enumerate() {
            let common_len = lens.entry(*label).or_insert(*len);
            let first = labels.iter().position(|other| other == label).unwrap_or(axis);
            if shape[first] != *len || (*common_len != *len && *common_len != 1 && *len != 1) {
                let label = char::from_u32(*label).map_or("...".to_owned(), String::from);
                let other = if shape[first] == *len { *common_len } else { shape[first] };
                return Err(BuildError::Shape(format!(
                    "`{label}` names an axis of length {other}, and one of length {len}"
                )));
            }
            if *common_len == 1 {
                *common_len = *len;
            }
        }
    }
    Ok(lens)
}

impl LabelledArray {
    /// Makes the labels unique by taking the diagonal of repeated ones, and drops axes of length 1 that are broadcast.
    #[track_caller]
    fn normalize(mut self, lens: &HashMap<AxisLabel, usize>) -> LabelledArray {
        let shape = self.array.shape();
        for axis in (0..self.labels.len()).rev() {
            if shape[axis] == 1 && lens.get(&self.labels[axis]) != Some(&1) {
                self.array = self.array.at(axis as isize, 0);
                self.labels.remove(axis);
            }
        }
        for axis in (1..self.labels.len()).rev() {
            let label = self.labels[axis];
            if let Some(first) = self.labels[..axis].iter().position(|other| *other == label) {
                self.array = self.array.moveaxis(axis as isize, -1).moveaxis(first as isize, -2).diagonal(0);
                self.labels.remove(axis);
                self.labels.remove(first);
                self.labels.push(label);
            }
        }
        self
    }

    /// Sums over all axes that are not kept, preserving the dtype.
    #[track_caller]
    fn sum_axes(self, is_kept: impl Fn(AxisLabel) -> bool) -> LabelledArray {
        let axes = self.labels.iter().enumerate().filter(|(_, label)| !is_kept(**label));
        let axes: Vec<isize> = axes.map(|(axis, _)| axis as isize).collect();
        if axes.is_empty() {
            return self;
        }
        let labels = self.labels.iter().copied().filter(|label| is_kept(*label)).collect();
        LabelledArray { array: sum_axes(&self.array, axes), labels }
    }

    /// Permutes the axes into the order of `labels`, and inserts missing ones with length 1.
    #[track_caller]
    fn align_to(&self, labels: &[AxisLabel]) -> AnyArray {
        let order: Vec<isize> =
            labels.iter().filter_map(|label| self.axis_of(*label)).map(|axis| axis as isize).collect();
        let mut array = self.array.permute_dims(order);
        for (axis, label) in labels.iter().enumerate() {
            if self.axis_of(*label).is_none() {
                array = array.expand_dims(axis as isize);
            }
        }
        array
    }

    fn axis_of(&self, label: AxisLabel) -> Option<usize> {
        self.labels.iter().position(|candidate| *candidate == label)
    }
}

/// The sums along these axes, which have the type of the elements. Booleans are combined by *or*.
#[track_caller]
pub(super) fn sum_axes(array: &AnyArray, axes: Vec<isize>) -> AnyArray {
    let fold = if array.dtype() == DType::Bool { Fold::Any } else { Fold::Sum };
    array.reduce(Reduction::new(fold), axes).astype(array.dtype())
}

/// Multiplies two arrays, and contracts the shared labels that are not kept. Unshared labels are always kept.
#[track_caller]
fn multiply_labelled(left: LabelledArray, right: LabelledArray, is_kept: &dyn Fn(AxisLabel) -> bool) -> LabelledArray {
    let has = |operand: &LabelledArray, label: &AxisLabel| operand.labels.contains(label);
    let shared = left.labels.iter().copied().filter(|label| has(&right, label));
    let (batch, contracted): (Vec<AxisLabel>, Vec<AxisLabel>) = shared.partition(|label| is_kept(*label));
    let rows: Vec<AxisLabel> = left.labels.iter().copied().filter(|label| !has(&right, label)).collect();
    let columns: Vec<AxisLabel> = right.labels.iter().copied().filter(|label| !has(&left, label)).collect();
    let mut labels = [&batch[..], &rows, &columns].concat();
    if contracted.is_empty() || rows.is_empty() || columns.is_empty() {
        // Each element is used once, so one fused pass runs at memory bandwidth.
        labels.extend(&contracted);
        let array = left.align_to(&labels).apply(Op::Mul, &[&right.align_to(&labels)]);
        return LabelledArray { array, labels }.sum_axes(|label| !contracted.contains(&label));
    }
    let order = |operand: &LabelledArray, labels: [&[AxisLabel]; 3]| {
        labels.into_iter().flatten().filter_map(|label| operand.axis_of(*label)).collect()
    };
    let axes = ProductAxes {
        left: order(&left, [&batch, &rows, &contracted]),
        right: order(&right, [&batch, &contracted, &columns]),
        stack: batch.len(),
        summed: contracted.len(),
    };
    let array = left
        .array
        .derive(&[&right.array], |left, others| contract_nodes(left, &only_input(others), &axes, auto_len(left.dtype)));
    LabelledArray { array, labels }
}
