//! `python/tests/blocks/test_random_rules.py` compares the numbers with NumPy's.

use super::{BATCH_LEN, Draw, Logarithm, starling_draw_pcg64};

const UNTOUCHED: f64 = f64::INFINITY;

unsafe extern "C" fn logarithm(number: f64) -> f64 {
    number.ln()
}

/// Draws into all but the last element.
fn draw(len: usize, logarithm: Option<Logarithm>) -> Vec<f64> {
    let mut block = vec![UNTOUCHED; len + 1];
    let draw = Draw { address: block.as_mut_ptr(), len, offset: 3.0, scale: 2.0, logarithm };
    // SAFETY: the block has more than `len` elements.
    unsafe { starling_draw_pcg64(&draw, &[[1, 2], [3, 4]]) };
    block
}

#[test]
fn a_block_of_any_length_is_a_prefix_of_a_longer_one() {
    for logarithm in [None, Some(logarithm as Logarithm)] {
        let longest = draw(3 * BATCH_LEN, logarithm);
        for len in 0..3 * BATCH_LEN {
            let block = draw(len, logarithm);
            assert_eq!(block[..len], longest[..len]);
            assert!(block[..len].iter().all(|number| number.is_finite()));
            assert!(block[len].is_infinite());
        }
    }
}
