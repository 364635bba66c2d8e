//! The description of a pass, and its decoding.

use std::ffi::{c_int, c_void};

use super::elements::Type;
use super::fold::Fold;

/// NumPy's `PyArrayMethod_StridedLoop`.
pub(super) type StridedLoop =
    unsafe extern "C" fn(*mut c_void, *const *const u8, *const isize, *const isize, *mut c_void) -> c_int;

/// The most inputs of a loop, as for `clip`.
pub(super) const LOOP_INPUTS_MAX: usize = 3;

pub(super) struct Plan {
    pub(super) shape: Vec<usize>,
    /// A bit for each axis.
    pub(super) reduced_axes: u64,
    pub(super) arrays: Vec<Array>,
    /// The last one has the result.
    pub(super) steps: Vec<PassStep>,
    pub(super) sink: Sink,
}

/// An input or output in the shape of the pass. Its elements are aligned.
pub(super) struct Array {
    pub(super) address: *mut u8,
    pub(super) itemsize: usize,
    /// In bytes. They are 0 on the axes along which an input is broadcast, or an output is reduced.
    pub(super) strides: Vec<isize>,
}

pub(super) struct PassStep {
    pub(super) operation: Operation,
    /// The numbers of earlier steps.
    pub(super) inputs: Vec<usize>,
    pub(super) kind: Type,
}

pub(super) enum Operation {
    Load {
        array: usize,
    },
    Loop {
        function: StridedLoop,
        context: *mut c_void,
        auxdata: *mut c_void,
    },
    Cast,
    /// The second input where the first is true, and otherwise the third.
    Select,
}

pub(super) enum Sink {
    Store { output: usize },
    Reduce(Reduction),
}

pub(super) struct Reduction {
    pub(super) fold: Fold,
    pub(super) skips_nan: bool,
    pub(super) kind: Type,
    pub(super) values: Option<Output>,
    /// The number of elements that are not NaN, or of booleans that are true.
    pub(super) counts: Option<Output>,
    /// The array with the group of each reduced index. The code -1, and those from `groups` on, belong to no group.
    pub(super) codes: Option<usize>,
    /// 1 without codes.
    pub(super) groups: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Output {
    pub(super) array: usize,
    pub(super) kind: Type,
    pub(super) group_stride: isize,
}

impl Plan {
    /// A list is its length followed by its items, and an absent array is -1. The words are:
    ///
    /// 1. the shape as a list, and the bits of the reduced axes;
    /// 2. the list of arrays, each with its address, item size and strides;
    /// 3. the list of steps, each with its type, the list of its inputs, and its operation: 0 and an array for a load,
    ///    1 and NumPy's function, context and auxiliary data for a loop, 2 for a cast, or 3 for a selection;
    /// 4. 0 and the output array; or the number of a [`Fold`], followed by 1 if NaN is skipped, the
    ///    array, type and group stride of both the values and the counts, the array of codes, and the number of groups.
    pub(super) fn decode(words: &[i64]) -> Option<Plan> {
        let mut words = Words(words.iter());
        let shape = words.list(|words| words.index().filter(|length| *length > 0))?;
        let reduced_axes = words.next()? as u64;
        let arrays = words.list(|words| {
            let (address, itemsize) = (words.pointer()?.cast(), words.index()?);
            let strides = shape.iter().map(|_| Some(words.next()? as isize)).collect::<Option<_>>()?;
            Some(Array { address, itemsize, strides })
        })?;
        let steps = words.list(Words::step)?;
        let kind = steps.last()?.kind;
        let sink = match words.next()? {
            0 => Sink::Store { output: words.index()? },
            fold => Sink::Reduce(Reduction {
                fold: Fold::from_number(fold)?,
                skips_nan: words.next()? == 1,
                kind,
                values: words.output()?,
                counts: words.output()?,
                codes: usize::try_from(words.next()?).ok(),
                groups: words.index()?,
            }),
        };
        let is_ordered = steps.iter().enumerate().all(|(at, step)| step.inputs.iter().all(|input| *input < at));
        (is_ordered && shape.len() <= 64 && words.next().is_none()).then_some(Plan {
            shape,
            reduced_axes,
            arrays,
            steps,
            sink,
        })
    }

    /// The number of arrays that steps load. They come first.
    pub(super) fn inputs(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step.operation, Operation::Load { .. })).count()
    }

    pub(super) fn addresses(&self) -> Vec<*mut u8> {
        self.arrays.iter().map(|array| array.address).collect()
    }
}

struct Words<'a>(std::slice::Iter<'a, i64>);

impl Words<'_> {
    fn next(&mut self) -> Option<i64> {
        self.0.next().copied()
    }

    fn index(&mut self) -> Option<usize> {
        usize::try_from(self.next()?).ok()
    }

    fn pointer(&mut self) -> Option<*mut c_void> {
        Some(std::ptr::with_exposed_provenance_mut(self.next()? as usize))
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.index()?).map(|_| item(self)).collect()
    }

    fn step(&mut self) -> Option<PassStep> {
        let (kind, inputs) = (*Type::ALL.get(self.index()?)?, self.list(Words::index)?);
        let operation = match (self.next()?, inputs.len()) {
            (0, 0) => Operation::Load { array: self.index()? },
            (1, 1..=LOOP_INPUTS_MAX) => Operation::Loop {
                // SAFETY: an optional function has the layout of a pointer. Only its call relies on the signature.
                function: unsafe { std::mem::transmute::<*mut c_void, Option<StridedLoop>>(self.pointer()?) }?,
                context: self.pointer()?,
                auxdata: self.pointer()?,
            },
            (2, 1) => Operation::Cast,
            (3, 3) => Operation::Select,
            _ => return None,
        };
        Some(PassStep { operation, inputs, kind })
    }

    fn output(&mut self) -> Option<Option<Output>> {
        let (array, kind, group_stride) = (self.next()?, *Type::ALL.get(self.index()?)?, self.next()? as isize);
        Some(usize::try_from(array).ok().map(|array| Output { array, kind, group_stride }))
    }
}
