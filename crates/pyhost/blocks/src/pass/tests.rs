//! `python/tests/blocks/` compares the passes with NumPy. These tests cover what its encoder never sends.

use super::*;

/// The grouped sum of the rows of a 3 x 2 matrix.
fn sum_rows(codes: [i64; 3], change: impl FnOnce(&mut Vec<i64>)) -> (i32, [f64; 4]) {
    let (items, mut sums, mut flags) = ([1.0, 2.0, 10.0, f64::NAN, 100.0, 200.0], [0.0_f64; 4], [0; 2]);
    let [items, codes, output] = [items.as_ptr().cast::<u8>(), codes.as_ptr().cast(), sums.as_mut_ptr().cast()]
        .map(|address| address.expose_provenance() as i64);
    let arrays = [3, items, 8, 16, 8, codes, 8, 8, 0, output, 8, 0, 8];
    let mut words = [&[2, 3, 2, 0b01][..], &arrays, &[1, 10, 0, 0, 0], &[1, 1, 2, 10, 16, -1, 0, 0, 1, 2]].concat();
    change(&mut words);
    // SAFETY: the plan describes the arrays above.
    (unsafe { starling_run_pass(words.as_ptr(), words.len(), flags.as_mut_ptr()) }, sums)
}

#[test]
fn rows_are_summed_by_group_and_codes_without_a_group_are_dropped() {
    assert_eq!(sum_rows([1, 1, 0], |_| ()), (0, [100.0, 200.0, 11.0, 2.0]));
    assert_eq!(sum_rows([-1, 1, 2], |_| ()), (0, [0.0, 0.0, 10.0, 0.0]));
    assert_eq!(sum_rows([0, -2, 0], |_| ()).0, Failure::InvalidCode as i32);
}

#[test]
fn a_plan_that_is_cut_short_or_too_long_is_refused() {
    for len in (0..32).chain([33]) {
        assert_eq!(sum_rows([0; 3], |words| words.resize(len, 0)).0, Failure::InvalidPlan as i32, "{len}");
    }
}

#[test]
fn a_panic_does_not_reach_the_caller() {
    let name_a_missing_array = |words: &mut Vec<i64>| words[21] = 7;
    assert_eq!(sum_rows([0; 3], name_a_missing_array).0, Failure::Panic as i32);
}
