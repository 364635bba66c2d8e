//! Formats elements to a common width, by the rules of NumPy's `array2string`: at most 8 decimals, and scientific
//! notation if the numbers are very large, very small or span a wide range.

use std::fmt::LowerExp;

use starling_kernels::{Chunk, Complex32, Complex64, Element, Kind, Scalar, with_element};

/// The maximum number of decimals.
const DECIMALS_MAX: usize = 8;

/// Formats a scalar.
pub(super) fn format_scalar(value: Scalar) -> String {
    match value.dtype().kind() {
        // Unlike `Display`, this shows that 1.0 is not an integer.
        Kind::Float => with_element!(value.dtype(), T => format!("{:?}", value.get::<T>())),
        _ => value.to_string(),
    }
}

/// Formats the elements in C order, with aligned decimal points.
pub(super) fn format_elements(elements: &Chunk) -> Vec<String> {
    let elements = elements.to_contiguous();
    with_element!(elements.dtype(), T => {
        let stored = elements.elements::<T>().unwrap_or_default();
        T::format_elements(stored.iter().map(|value| <T as Element>::of_stored(*value)).collect())
    })
}

/// An element type that can be shown in columns.
trait FormatElements: Element {
    fn format_elements(values: Vec<Self>) -> Vec<String>;
}

macro_rules! impl_for_integers {
    ($($type:ident)*) => {
        $(impl FormatElements for $type {
            fn format_elements(values: Vec<$type>) -> Vec<String> {
                right_align(values.iter().map($type::to_string).collect())
            }
        })*
    };
}

macro_rules! impl_for_floats {
    ($($type:ident)*) => {
        $(impl FormatElements for $type {
            fn format_elements(values: Vec<$type>) -> Vec<String> {
                format_floats(&values, "")
            }
        })*
    };
}

macro_rules! impl_for_complex {
    ($($type:ident)*) => {
        $(impl FormatElements for $type {
            fn format_elements(values: Vec<$type>) -> Vec<String> {
                let real = format_floats(&values.iter().map(|value| value.re).collect::<Vec<_>>(), "");
                let imaginary = format_floats(&values.iter().map(|value| value.im).collect::<Vec<_>>(), "+");
                let formatted = real.iter().zip(&imaginary).map(|(real, imaginary)| {
                    let digits = imaginary.trim_end();
                    format!("{real}{digits}j{}", &imaginary[digits.len()..])
                });
                formatted.collect()
            }
        })*
    };
}

impl_for_integers! { i8 i16 i32 i64 u8 u16 u32 u64 }
impl_for_floats! { f32 f64 }
impl_for_complex! { Complex32 Complex64 }

impl FormatElements for bool {
    fn format_elements(values: Vec<bool>) -> Vec<String> {
        let item = |value: &bool| if *value { " True" } else { "False" };
        values.iter().map(|value| item(value).to_owned()).collect()
    }
}

/// Right-aligns the strings to the longest one.
fn right_align(items: Vec<String>) -> Vec<String> {
    let width = items.iter().map(String::len).max().unwrap_or_default();
    items.iter().map(|item| format!("{item:>width$}")).collect()
}

/// Formats floats. `plus` is the prefix of non-negative numbers.
fn format_floats<F: Element + LowerExp>(values: &[F], plus: &str) -> Vec<String> {
    let has_exponents = needs_exponents(values);
    let numbers: Vec<Option<DecimalDigits>> =
        values.iter().map(|value| DecimalDigits::of(*value, has_exponents)).collect();
    let finite = || numbers.iter().flatten();
    let fraction = finite().map(|number| number.fraction.len()).max().unwrap_or_default();
    let powers = finite().map(|number| number.exponent.trim_start_matches('-').len());
    let exponent = powers.max().unwrap_or_default().max(2);
    let item = |(value, number): (&F, &Option<DecimalDigits>)| {
        let Some(DecimalDigits { is_negative, integer, fraction: digits, exponent: power }) = number else {
            let text = value.to_string().to_lowercase();
            return if text.starts_with('-') { text } else { format!("{plus}{text}") };
        };
        let sign = if *is_negative { "-" } else { plus };
        if has_exponents {
            let (power_sign, power) = power.strip_prefix('-').map_or(('+', power.as_str()), |power| ('-', power));
            format!("{sign}{integer}.{digits:0<fraction$}e{power_sign}{power:0>exponent$}")
        } else {
            format!("{sign}{integer}.{digits:<fraction$}")
        }
    };
    right_align(values.iter().zip(&numbers).map(item).collect())
}

/// True if NumPy would use scientific notation.
fn needs_exponents<F: Element>(values: &[F]) -> bool {
    let sizes = values.iter().map(|value| value.cast::<f64>().abs()).filter(|size| size.is_finite() && *size > 0.0);
    let (smallest, largest) =
        sizes.fold((f64::INFINITY, 0.0_f64), |(smallest, largest), size| (smallest.min(size), largest.max(size)));
    // The limit has the type of the elements, so that 0.0001 itself is not below it.
    largest >= 1e8 || smallest < F::of_f64(1e-4).cast::<f64>() || largest / smallest > 1000.0
}

/// The decimal digits of a finite number, without trailing zeros.
struct DecimalDigits {
    is_negative: bool,
    integer: String,
    fraction: String,
    /// The exponent, with its sign if negative; empty in positional notation.
    exponent: String,
}

impl DecimalDigits {
    /// `None` for NaN and infinity.
    fn of<F: Element + LowerExp>(value: F, has_exponent: bool) -> Option<DecimalDigits> {
        if !value.cast::<f64>().is_finite() {
            return None;
        }
        // The shortest representation that round-trips, limited to `DECIMALS_MAX` decimals.
        let shortest = if has_exponent { format!("{value:e}") } else { value.to_string() };
        let number = DecimalDigits::parse(&shortest);
        if number.fraction.len() <= DECIMALS_MAX {
            return Some(number);
        }
        Some(DecimalDigits::parse(&if has_exponent {
            format!("{value:.DECIMALS_MAX$e}")
        } else {
            format!("{value:.DECIMALS_MAX$}")
        }))
    }

    fn parse(text: &str) -> DecimalDigits {
        let (digits, exponent) = text.split_once('e').unwrap_or((text, ""));
        let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        DecimalDigits {
            is_negative: integer.starts_with('-'),
            integer: integer.trim_start_matches('-').to_owned(),
            fraction: fraction.trim_end_matches('0').to_owned(),
            exponent: exponent.to_owned(),
        }
    }
}
