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
    fn allows(&self, dtype: DType, index: usize, found: Complex64, expected: Complex64) -> bool {
        let max_error = match self {
            Tolerance::Same => {
                return has_same_bits(found.re, expected.re) && has_same_bits(found.im, expected.im);
            }
            Tolerance::Ulps(ulps) => ulps * ulp(expected.re.abs().max(expected.im.abs()), dtype),
            Tolerance::Within(differences) => differences[index],
        };
        let is_near = |found: f64, expected: f64| {
            found == expected || (found.is_nan() && expected.is_nan()) || (found - expected).abs() <= max_error
        };
        is_near(found.re, expected.re) && is_near(found.im, expected.im)
    }
}

fn has_same_bits(found: f64, expected: f64) -> bool {
    found.to_bits() == expected.to_bits() || (found.is_nan() && expected.is_nan())
}

/// One ULP: the distance from a number to the next larger one of its type.
fn ulp(x: f64, dtype: DType) -> f64 {
    match dtype.part() {
        DType::Float32 => f64::from((x as f32).next_up()) - x,
        _ => x.next_up() - x,
    }
}

/// Describes the first difference between a result and the expected one, if any.
pub(crate) fn difference(found: &Chunk, expected: &Chunk, tolerance: &Tolerance) -> Option<String> {
    if found.dtype() != expected.dtype() || found.shape() != expected.shape() {
        return Some(format!("the result is {found:?}, not {expected:?}"));
    }
    let (found, expected) = (found.to_contiguous(), expected.to_contiguous());
    with_element!(expected.dtype(), T => {
        let elements = |chunk: &Chunk| -> Vec<T> {
            chunk.elements::<T>().unwrap().iter().map(|stored| <T as Element>::of_stored(*stored)).collect()
        };
        let pairs = elements(&found).into_iter().zip(elements(&expected)).enumerate();
        let mut mismatches = pairs.filter(|(index, (found, expected))| match <T as Element>::DTYPE {
            dtype if dtype.is_inexact() => {
                !tolerance.allows(dtype, *index, Element::cast::<Complex64>(*found), Element::cast::<Complex64>(*expected))
            }
            _ => found != expected,
        });
        let (index, (found, expected)) = mismatches.next()?;
        Some(format!("element {index} is {found:?}, not {expected:?}, and {} others differ", mismatches.count()))
    })
}
