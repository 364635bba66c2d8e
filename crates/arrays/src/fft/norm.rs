//! The normalization of Fourier transforms.

/// The normalization of a transform of length `n`. A transform and its inverse with the same mode round-trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Norm {
    /// The inverse transform divides by `n`.
    #[default]
    Backward,
    /// Both transforms divide by the square root of `n`, so that they keep the sum of squares.
    Ortho,
    /// The transform divides by `n`.
    Forward,
}

impl Norm {
    /// The factor for an axis.
    pub(super) fn factor(self, is_inverse: bool, len: usize) -> f64 {
        match (self, is_inverse) {
            (Norm::Ortho, _) => (len as f64).sqrt().recip(),
            (Norm::Backward, true) | (Norm::Forward, false) => (len as f64).recip(),
            (Norm::Backward, false) | (Norm::Forward, true) => 1.0,
        }
    }
}
