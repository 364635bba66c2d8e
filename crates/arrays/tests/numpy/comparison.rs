//! Compares results with those of NumPy.

use starling_arrays::{Chunk, Complex64, DType, Element};
use starling_kernels::with_element;

/// The tolerance for a result.
#[derive(Clone, Debug)]
pub(crate) enum Tolerance {
    /// Bit-identical, except that all NaN are equal.
    Same,
    /// Within this many ULPs. For complex numbers, these are ULPs of the larger component.
    Ulps(f64),
    /// Within an absolute tolerance per element.
    Within(Vec<f64>),
}

impl Tolerance {
    fn allows(&self, dtype: DType, at: usize, found: Complex64, expected: Complex64) -> bool {
        let allowed = match self {
            Tolerance::Same => {
                return has_same_bits(found.re, expected.re) && has_same_bits(found.im, expected.im);
            }
            Tolerance::Ulps(ulps) => ulps * unit(expected.re.abs().max(expected.im.abs()), dtype),
            Tolerance::Within(differences) => differences[at],
        };
        let is_near = |found: f64, expected: f64| {
            found == expected || (found.is_nan() && expected.is_nan()) || (found - expected).abs() <= allowed
        };
        is_near(found.re, expected.re) && is_near(found.im, expected.im)
    }
}

fn has_same_bits(found: f64, expected: f64) -> bool {
    found.to_bits() == expected.to_bits() || (found.is_nan() && expected.is_nan())
}

/// One ULP: the distance from a number to the next larger one of its type.
fn unit(x: f64, dtype: DType) -> f64 {
    match dtype.part() {
        DType::Float32 => f64::from((x as f32).next_up()) - x,
        _ => x.next_up() - x,
    }
}

/// Describes the first difference between a result and the expected one, if any.
pub(crate) fn difference(found: &Chunk, expected: &Chunk, nearness: &Tolerance) -> Option<String> {
    if found.dtype() != expected.dtype() || found.shape() != expected.shape() {
        return Some(format!("the result is {found:?}, not {expected:?}"));
    }
    let (found, expected) = (found.to_contiguous(), expected.to_contiguous());
    with_element!(expected.dtype(), T => {
        let elements = |chunk: &Chunk| -> Vec<T> {
            chunk.elements::<T>().unwrap().iter().map(|stored| <T as Element>::of_stored(*stored)).collect()
        };
        let pairs = elements(&found).into_iter().zip(elements(&expected)).enumerate();
        let mut wrong = pairs.filter(|(at, (found, expected))| match <T as Element>::DTYPE {
            dtype if dtype.is_inexact() => {
                !nearness.allows(dtype, *at, found.cast::<Complex64>(), expected.cast::<Complex64>())
            }
            _ => found != expected,
        });
        let (at, (found, expected)) = wrong.next()?;
        Some(format!("element {at} is {found:?}, not {expected:?}, and {} others differ", wrong.count()))
    })
}
