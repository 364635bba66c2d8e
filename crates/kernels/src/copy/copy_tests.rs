use std::iter::repeat_n;
use std::sync::Arc;

use super::*;

/// Seeded random numbers for tests.
pub(crate) struct TestRng(pub(crate) u64);

impl TestRng {
    /// A number in `0..end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % end
    }

    /// An element from a small set, so that duplicates are frequent. Inexact dtypes include NaN and signed zeros.
    fn element(&mut self, dtype: DType) -> Scalar {
        let special = [f64::NAN, -0.0, f64::INFINITY, f64::NEG_INFINITY];
        let number = |rng: &mut TestRng| match rng.below(12) {
            at if at < special.len() && dtype.is_inexact() => special[at],
            _ => rng.below(9) as f64 - 4.0,
        };
        let (re, im) = (number(self), number(self));
        match dtype.kind() {
            crate::Kind::Complex => Scalar::new(Complex64::new(re, im)).cast(dtype),
            crate::Kind::Unsigned => Scalar::new(re.abs()).cast(dtype),
            _ => Scalar::new(re).cast(dtype),
        }
    }

    /// A contiguous random chunk.
    pub(crate) fn dense(&mut self, dtype: DType, shape: &[usize]) -> Chunk {
        let count = shape.iter().product();
        with_element!(dtype, T => {
            let elements = (0..count).map(|_| self.element(dtype).get::<T>().to_stored()).collect();
            Chunk::new::<T>(shape, elements).unwrap()
        })
    }

    /// A random view: transposed, sliced with positive and negative steps, and broadcast. It may be empty or 0-d.
    pub(crate) fn view(&mut self, dtype: DType) -> Chunk {
        let axes = self.below(4);
        let shape: Dims = (0..axes).map(|_| [0, 1, 2, 3, 5, 7, 40][self.below(7)]).collect();
        let mut view = self.dense(dtype, &shape);
        for axis in 0..axes {
            let len = view.shape()[axis];
            view = match self.below(4) {
                0 if len > 0 => view.select(axis, len - 1, -1, len).unwrap(),
                1 if len > 1 => view.select(axis, 1, 2, len / 2).unwrap(),
                2 if len == 1 => {
                    let mut wide: Dims = view.shape().into();
                    wide[axis] = 3;
                    view.broadcast(&wide).unwrap()
                }
                _ => view,
            };
        }
        let mut order: Dims = (0..axes).collect();
        for axis in 1..axes {
            order.swap(axis, self.below(axis + 1));
        }
        view.permuted(&order).unwrap()
    }
}

/// All indices of a shape, in C order.
pub(crate) fn all_indices(shape: &[usize]) -> Vec<Dims> {
    let count = shape.iter().product::<usize>();
    let index = |mut number: usize| {
        let mut index = Dims::from_iter(repeat_n(0, shape.len()));
        for axis in (0..shape.len()).rev() {
            index[axis] = number % shape[axis];
            number /= shape[axis];
        }
        index
    };
    (0..count).map(index).collect()
}

/// The elements in C order, one by one.
pub(crate) fn scalars(chunk: &Chunk) -> Vec<Scalar> {
    all_indices(chunk.shape()).iter().map(|index| chunk.get(index).unwrap()).collect()
}

#[test]
fn views_of_every_type_become_contiguous() {
    let mut rng = TestRng(1);
    for round in 0..400 {
        let view = rng.view(DType::ALL[round % DType::ALL.len()]);
        let copy = contiguous(&view);
        assert!(copy.is_contiguous());
        assert_eq!((copy.shape(), scalars(&copy)), (view.shape(), scalars(&view)), "round {round}");
    }
}

#[test]
fn large_transposed_chunks_are_copied_in_tiles() {
    let shape = [3, 70, 45];
    let block = Chunk::new::<i32>(&shape, (0..3 * 70 * 45).collect()).unwrap();
    for order in [[2, 1, 0], [0, 2, 1], [1, 2, 0], [2, 0, 1]] {
        let view = block.permuted(&order).unwrap();
        assert_eq!(scalars(&contiguous(&view)), scalars(&view), "{order:?}");
    }
}

#[test]
fn assemble_positions_pieces_and_the_last_one_wins() {
    let mut rng = TestRng(2);
    for round in 0..400 {
        let dtype = DType::ALL[round % DType::ALL.len()];
        let fill = rng.element(dtype);
        let axes = rng.below(4);
        let shape: Dims = (0..axes).map(|_| 1 + rng.below(40)).collect();
        let mut expected = vec![fill; shape.iter().product()];
        let mut pieces = Vec::new();
        // Half of the blocks have no index lists, so that many take the single-pass path.
        let lists = rng.below(2);
        for _ in 0..rng.below(4) {
            let mut piece_shape = Dims::new();
            let mut to = Vec::new();
            for len in &shape {
                let count = rng.below(len + 1);
                piece_shape.push(count);
                to.push(match rng.below(2) * lists {
                    0 => AxisTarget::From(rng.below(len - count + 1)),
                    _ => AxisTarget::List((0..count).map(|_| rng.below(*len)).collect()),
                });
            }
            let chunk = match axes {
                2 => rng.dense(dtype, &[piece_shape[1], piece_shape[0]]).permuted(&[1, 0]).unwrap(),
                _ => rng.dense(dtype, &piece_shape),
            };
            let piece = Piece { chunk, to };
            for index in all_indices(&piece_shape) {
                let flat_index = shape.iter().enumerate().fold(0, |flat_index, (axis, len)| {
                    flat_index * len
                        + match &piece.to[axis] {
                            AxisTarget::From(start) => start + index[axis],
                            AxisTarget::List(indices) => indices[index[axis]],
                        }
                });
                expected[flat_index] = piece.chunk.get(&index).unwrap();
            }
            pieces.push(piece);
        }
        let block = assemble(dtype, &shape, fill, &pieces).unwrap();
        assert_eq!((block.shape(), scalars(&block)), (&shape[..], expected), "round {round}");
    }
}

#[test]
fn a_piece_that_is_the_whole_block_is_not_copied() {
    let chunk = Chunk::new::<f64>(&[2, 2], vec![1.0, 2.0, 3.0, 4.0]).unwrap();
    let piece = Piece { chunk: chunk.clone(), to: vec![AxisTarget::From(0), AxisTarget::From(0)] };
    let block = assemble(DType::Float64, &[2, 2], Scalar::new(0.0), &[piece]).unwrap();
    assert_eq!(block.buffer::<f64>().unwrap().as_ptr(), chunk.buffer::<f64>().unwrap().as_ptr());
}

#[test]
fn an_empty_block_is_empty_for_any_number_of_pieces() {
    let piece = |start| Piece {
        chunk: Chunk::new::<f64>(&[1, 0], Vec::new()).unwrap(),
        to: vec![AxisTarget::From(start), AxisTarget::From(0)],
    };
    let block = assemble(DType::Float64, &[2, 0], Scalar::new(0.0), &[piece(0), piece(1)]).unwrap();
    assert_eq!(block.shape(), [2, 0]);
}

#[test]
fn pieces_outside_of_the_block_are_refused() {
    let chunk = Chunk::new::<i64>(&[2], vec![1, 2]).unwrap();
    let attempt = |dtype, shape: &[usize], to: Vec<AxisTarget>| {
        assemble(dtype, shape, Scalar::new(0_i64), &[Piece { chunk: chunk.clone(), to }]).unwrap_err()
    };
    let outside = KernelError::Index { index: 3, axis: 0, len: 3 };
    assert_eq!(attempt(DType::Int64, &[3], vec![AxisTarget::From(2)]), outside);
    assert_eq!(attempt(DType::Int64, &[3], vec![AxisTarget::List(Arc::new([0, 3]))]), outside);
    assert!(matches!(attempt(DType::Int64, &[3], vec![AxisTarget::List(Arc::new([0]))]), KernelError::Argument(_)));
    assert!(matches!(attempt(DType::Int64, &[3, 3], vec![AxisTarget::From(0)]), KernelError::Argument(_)));
    assert!(matches!(attempt(DType::Float64, &[3], vec![AxisTarget::From(0)]), KernelError::DType { .. }));
    assert!(assemble(DType::Int64, &[usize::MAX, 2], Scalar::new(0_i64), &[]).is_err());
}

#[test]
fn take_works_along_any_axis() {
    let mut rng = TestRng(3);
    for round in 0..400 {
        let view = rng.view(DType::ALL[round % DType::ALL.len()]);
        for (axis, len) in view.shape().iter().enumerate() {
            let indices: Vec<usize> = (0..rng.below(6) * len.min(&1)).map(|_| rng.below(*len)).collect();
            let taken = take(&view, axis, &indices).unwrap();
            let expected: Vec<Scalar> = all_indices(taken.shape())
                .into_iter()
                .map(|mut index| {
                    index[axis] = indices[index[axis]];
                    view.get(&index).unwrap()
                })
                .collect();
            assert_eq!(scalars(&taken), expected, "round {round}, axis {axis}");
            assert_eq!(take(&view, axis, &[*len]), Err(KernelError::Index { index: *len as i64, axis, len: *len }));
        }
        assert!(take(&view, view.shape().len(), &[]).is_err());
    }
}
