//! Detects numbers that would lose digits as `Float64`, as opposed to numbers that were printed from a `Float64`.

/// The number of digits that are enough to print any `Float64`.
const PRINTED_DIGITS_MAX: usize = 17;

/// A number with more decimals than this is assumed to be a computed value, not a monetary amount.
const AMOUNT_DECIMALS_MAX: usize = 6;

/// True if a `Float64` cannot keep all digits of a number, which may have a decimal point or comma.
pub(super) fn loses_digits(number: &str) -> bool {
    if number.len() <= f64::DIGITS as usize {
        return false;
    }
    let significant = significant_part(number);
    let count = digits_of(significant).count();
    // Printers of floats differ in the last digit, so it is not compared.
    if count <= f64::DIGITS as usize || count <= PRINTED_DIGITS_MAX && has_many_decimals(number) {
        return false;
    }
    let Ok(float) = number.replace(',', ".").parse::<f64>() else { return false };
    let is_same = |printed: String| digits_of(significant_part(&printed)).eq(digits_of(significant));
    // A float has fewer digits than this, and `format!` limits the precision.
    let precision = (count - 1).min(800);
    !is_same(format!("{float:.precision$e}")) && !is_same(format!("{float:e}"))
}

/// True if a number looks like a result of arithmetic.
pub(super) fn has_many_decimals(number: &str) -> bool {
    number.split_once(['.', ',']).is_some_and(|(_, decimals)| decimals.len() > AMOUNT_DECIMALS_MAX)
}

/// The mantissa from its first to its last digit that is not zero.
fn significant_part(number: &str) -> &str {
    let mantissa = number.split_once(['e', 'E']).map_or(number, |(mantissa, _)| mantissa);
    mantissa.trim_matches(|character| !matches!(character, '1'..='9'))
}

fn digits_of(text: &str) -> impl Iterator<Item = u8> {
    text.bytes().filter(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn long_identifiers_and_amounts_lose_digits() {
        let very_long = "1".repeat(70_000);
        for number in
            ["9007199254740993", "-99999999999999.99", "12345678901234567,89", "1.000000000000000001", &very_long]
        {
            assert!(loses_digits(number), "{number}");
        }
        for number in ["9007199254740992", "0.100000000000000000", "0.00000000000000000012", "3.3333333333333333"] {
            assert!(!loses_digits(number), "{number}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_float_loses_none(float in prop_oneof![any::<f64>(), -1e3..1e3, 1e9..1e13, 1e13..1e18]) {
            for number in [format!("{float}"), format!("{float:e}"), format!("{float:.18e}"), format!("{float:.6}")] {
                prop_assert!(!loses_digits(&number), "{}", number);
            }
        }
    }
}
