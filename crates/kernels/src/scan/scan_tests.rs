use super::*;
use crate::Scalar;
use crate::copy::copy_tests::{TestRng, all_indices};

const ALL: [Scan; 4] = [Scan::Sum, Scan::Prod, Scan::Min, Scan::Max];

/// The next result, in double precision, which is exact for the small numbers here.
fn next(scan: Scan, skips_nan: bool, last: Complex64, next: Complex64) -> Complex64 {
    let (is_last_nan, is_next_nan) = (last.is_nan(), next.is_nan());
    match scan {
        Scan::Sum if skips_nan && is_next_nan => last,
        Scan::Prod if skips_nan && is_next_nan => last,
        Scan::Sum => last + next,
        Scan::Prod => (last.re * next.re).into(),
        _ if is_last_nan || is_next_nan => {
            if is_last_nan != skips_nan {
                last
            } else {
                next
            }
        }
        Scan::Min => {
            if next.re < last.re {
                next
            } else {
                last
            }
        }
        Scan::Max => {
            if next.re > last.re {
                next
            } else {
                last
            }
        }
    }
}

fn is_same(one: Complex64, other: Complex64) -> bool {
    one == other || (one.is_nan() && other.is_nan())
}

#[test]
fn scans_continue_from_the_previous_block_along_any_axis() {
    let mut rng = TestRng(11);
    for round in 0..400 {
        let dtype = DType::ALL[round % DType::ALL.len()];
        let (view, kind) = (rng.view(dtype), ALL[rng.below(4)]);
        let skips_nan = rng.below(2) == 1;
        // Products of complex infinities depend on more than the last result's value.
        if dtype.kind() == Kind::Complex && kind != Scan::Sum {
            assert_eq!(scan(&view, 0, kind, skips_nan, None).is_err(), kind != Scan::Prod || view.shape().is_empty());
            continue;
        }
        for (axis, len) in view.shape().iter().enumerate() {
            if kind == Scan::Prod && *len > 7 {
                continue;
            }
            let scanned = scan(&view, axis, kind, skips_nan, None).unwrap();
            assert_eq!((scanned.dtype(), scanned.shape()), (kind.result(dtype).unwrap(), view.shape()));
            for index in all_indices(view.shape()) {
                let value = |chunk: &Chunk, at: usize| {
                    let mut index = index.clone();
                    index[axis] = at;
                    chunk.get(&index).unwrap().get::<Complex64>()
                };
                let element = value(&view, index[axis]);
                let expected = match index[axis] {
                    0 if skips_nan && element.is_nan() && kind == Scan::Sum => Complex64::ZERO,
                    0 if skips_nan && element.is_nan() && kind == Scan::Prod => Complex64::ONE,
                    0 => element,
                    at => next(kind, skips_nan, value(&scanned, at - 1), element),
                };
                assert!(is_same(value(&scanned, index[axis]), expected), "round {round}: {kind:?} {dtype}");
            }
            if *len > 1 {
                let half = len / 2;
                let (left, right) =
                    (view.select(axis, 0, 1, half).unwrap(), view.select(axis, half, 1, len - half).unwrap());
                let left = scan(&left, axis, kind, skips_nan, None).unwrap();
                let last = left.select(axis, half - 1, 1, 1).unwrap();
                let right = scan(&right, axis, kind, skips_nan, Some(&last)).unwrap();
                let expected = scanned.select(axis, half, 1, len - half).unwrap();
                let same = |index: &Dims| is_same(right.get(index).unwrap().get(), expected.get(index).unwrap().get());
                assert!(all_indices(right.shape()).iter().all(same), "round {round}: {kind:?} {dtype}");
            }
        }
    }
}

#[test]
fn integer_overflow_is_an_error() {
    let values = Chunk::new::<i64>(&[2], vec![i64::MAX, 1]).unwrap();
    assert_eq!(scan(&values, 0, Scan::Sum, false, None), Err(KernelError::Overflow("a cumulative sum")));
    let values = Chunk::full(&[65], Scalar::new(2_u8));
    assert_eq!(scan(&values, 0, Scan::Prod, false, None), Err(KernelError::Overflow("a cumulative product")));
    let carry = Chunk::full(&[1], Scalar::new(u64::MAX));
    assert!(scan(&values, 0, Scan::Sum, false, Some(&carry)).is_err());
}

#[test]
fn the_carry_must_match_the_block() {
    let values = Chunk::full(&[2, 3], Scalar::new(2.0));
    let attempt = |carry: Chunk| scan(&values, 1, Scan::Sum, false, Some(&carry));
    assert!(attempt(Chunk::full(&[2, 1], Scalar::new(1.0))).is_ok());
    assert!(attempt(Chunk::full(&[2, 3], Scalar::new(1.0))).is_err());
    assert!(attempt(Chunk::full(&[2, 1], Scalar::new(1_i64))).is_err());
    assert!(scan(&values, 2, Scan::Sum, false, None).is_err());
}
