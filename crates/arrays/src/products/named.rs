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
    pub(super) names: Vec<AxisLabel>,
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
    let lens = match (lengths(&factors), factors.first()) {
        (Ok(lens), _) => lens,
        (Err(problem), Some(first)) => return first.array.then(&[], |_, _| Err(problem)),
        (Err(_), None) => unreachable!("a product has a first array"),
    };
    let mut left: Vec<LabelledArray> = Vec::with_capacity(factors.len());
    for factor in factors {
        left.push(factor.normalize(&lens));
    }
    left.reverse();
    let mut product = left.pop().unwrap_or_else(|| unreachable!("a product has a first array"));
    while let Some(next) = left.pop() {
        let is_kept = |name: AxisLabel| result.contains(&name) || left.iter().any(|other| other.names.contains(&name));
        let own = product.sum_axes(|name| is_kept(name) || next.names.contains(&name));
        let next = next.sum_axes(|name| is_kept(name) || own.names.contains(&name));
        product = multiply_labelled(own, next, &is_kept);
    }
    product.sum_axes(|name| result.contains(&name)).align_to(result)
}

/// The axis length for each label.
fn lengths(factors: &[LabelledArray]) -> Result<HashMap<AxisLabel, usize>, BuildError> {
    let mut lens: HashMap<AxisLabel, usize> = HashMap::new();
    for LabelledArray { array, names } in factors {
        let shape = array.shape();
        for (axis, (name, len)) in names.iter().zip(&shape).enumerate() {
            let known = lens.entry(*name).or_insert(*len);
            let first = names.iter().position(|other| other == name).unwrap_or(axis);
            if shape[first] != *len || (*known != *len && *known != 1 && *len != 1) {
                let name = char::from_u32(*name).map_or("...".to_owned(), String::from);
                let other = if shape[first] == *len { *known } else { shape[first] };
                return Err(BuildError::Shape(format!(
                    "`{name}` names an axis of length {other}, and one of length {len}"
                )));
            }
            if *known == 1 {
                *known = *len;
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
        for axis in (0..self.names.len()).rev() {
            if shape[axis] == 1 && lens.get(&self.names[axis]) != Some(&1) {
                self.array = self.array.at(axis as isize, 0);
                self.names.remove(axis);
            }
        }
        for axis in (1..self.names.len()).rev() {
            let name = self.names[axis];
            if let Some(first) = self.names[..axis].iter().position(|other| *other == name) {
                self.array = self.array.moveaxis(axis as isize, -1).moveaxis(first as isize, -2).diagonal(0);
                self.names.remove(axis);
                self.names.remove(first);
                self.names.push(name);
            }
        }
        self
    }

    /// Sums over all axes that are not kept, preserving the dtype.
    #[track_caller]
    fn sum_axes(self, is_kept: impl Fn(AxisLabel) -> bool) -> LabelledArray {
        let axes = self.names.iter().enumerate().filter(|(_, name)| !is_kept(**name));
        let axes: Vec<isize> = axes.map(|(axis, _)| axis as isize).collect();
        if axes.is_empty() {
            return self;
        }
        let names = self.names.iter().copied().filter(|name| is_kept(*name)).collect();
        LabelledArray { array: sum_axes(&self.array, axes), names }
    }

    /// Permutes the axes into the order of `names`, and inserts missing ones with length 1.
    #[track_caller]
    fn align_to(&self, names: &[AxisLabel]) -> AnyArray {
        let order: Vec<isize> = names.iter().filter_map(|name| self.axis_of(*name)).map(|axis| axis as isize).collect();
        let mut array = self.array.permute_dims(order);
        for (axis, name) in names.iter().enumerate() {
            if self.axis_of(*name).is_none() {
                array = array.expand_dims(axis as isize);
            }
        }
        array
    }

    fn axis_of(&self, name: AxisLabel) -> Option<usize> {
        self.names.iter().position(|own| *own == name)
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
    let has = |named: &LabelledArray, name: &AxisLabel| named.names.contains(name);
    let both = left.names.iter().copied().filter(|name| has(&right, name));
    let (stack, inner): (Vec<AxisLabel>, Vec<AxisLabel>) = both.partition(|name| is_kept(*name));
    let rows: Vec<AxisLabel> = left.names.iter().copied().filter(|name| !has(&right, name)).collect();
    let columns: Vec<AxisLabel> = right.names.iter().copied().filter(|name| !has(&left, name)).collect();
    let mut names = [&stack[..], &rows, &columns].concat();
    if inner.is_empty() || rows.is_empty() || columns.is_empty() {
        // Each element is used once, so one fused pass runs at memory bandwidth.
        names.extend(&inner);
        let array = left.align_to(&names).apply(Op::Mul, &[&right.align_to(&names)]);
        return LabelledArray { array, names }.sum_axes(|name| !inner.contains(&name));
    }
    let order = |named: &LabelledArray, names: [&[AxisLabel]; 3]| {
        names.into_iter().flatten().filter_map(|name| named.axis_of(*name)).collect()
    };
    let axes = ProductAxes {
        left: order(&left, [&stack, &rows, &inner]),
        right: order(&right, [&stack, &inner, &columns]),
        stack: stack.len(),
        summed: inner.len(),
    };
    let array = left
        .array
        .then(&[&right.array], |left, others| contract_nodes(left, &only_input(others), &axes, auto_len(left.dtype)));
    LabelledArray { array, names }
}
