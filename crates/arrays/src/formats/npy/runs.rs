//! Decomposes a rectangular region of a C-order array into contiguous runs.

use starling_kernels::chunk::dense_strides;

use crate::grid::Spans;

/// Contiguous runs of equal length, in the region's C order.
pub(crate) struct Runs<S> {
    /// The number of elements in each run.
    pub(crate) len: usize,
    /// The stride between consecutive runs in the same row, in elements.
    pub(crate) step: usize,
    /// The element offset of each run in the file.
    pub(crate) starts: S,
}

/// The runs of a non-empty region in a C-order array of this shape.
pub(crate) fn runs(shape: &[usize], spans: &Spans) -> Runs<impl Iterator<Item = usize>> {
    let strides: Vec<usize> = dense_strides(shape).iter().map(|stride| stride.unsigned_abs()).collect();
    let full_axes = spans.iter().zip(shape).rev().take_while(|(span, len)| span.len == **len).count();
    // A run covers all fully selected trailing axes, and the last partly selected axis.
    let outer_axes = (spans.len() - full_axes).saturating_sub(1);
    let len: usize = spans[outer_axes..].iter().map(|span| span.len).product();
    let step = if outer_axes == 0 { len } else { strides[outer_axes - 1] };
    let first = spans.iter().zip(&strides).map(|(span, stride)| span.start * stride).sum::<usize>();
    let axes: Vec<(usize, usize)> = (0..outer_axes).rev().map(|axis| (spans[axis].len, strides[axis])).collect();
    let count = axes.iter().map(|(len, _)| len).product::<usize>();
    let starts = (0..count).map(move |run| {
        let mut rest = run;
        axes.iter().fold(first, |start, (len, stride)| {
            let position = rest % len;
            rest /= len;
            start + position * stride
        })
    });
    Runs { len, step, starts }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grid::Span;

    #[test]
    fn runs_are_as_long_as_the_region_allows() {
        let found = |shape: &[usize], spans: &[(usize, usize)]| {
            let spans: Spans = spans.iter().map(|(start, len)| Span { start: *start, len: *len }).collect();
            let runs = runs(shape, &spans);
            (runs.len, runs.step, runs.starts.collect::<Vec<_>>())
        };
        assert_eq!(found(&[4, 5, 6], &[(0, 4), (0, 5), (0, 6)]), (120, 120, vec![0]));
        assert_eq!(found(&[4, 5, 6], &[(1, 2), (0, 5), (0, 6)]), (60, 60, vec![30]));
        assert_eq!(found(&[4, 5, 6], &[(1, 2), (3, 2), (0, 6)]), (12, 30, vec![48, 78]));
        assert_eq!(found(&[4, 5, 6], &[(2, 2), (0, 2), (5, 1)]), (1, 6, vec![65, 71, 95, 101]));
        assert_eq!(found(&[], &[]), (1, 1, vec![0]));
        assert_eq!(found(&[7], &[(3, 2)]), (2, 2, vec![3]));
    }
}
