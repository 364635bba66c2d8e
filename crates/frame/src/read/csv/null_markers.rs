//! The strings that mean NULL in a column whose other values are not strings.

/// The default `na_values` of `pandas.read_csv`. In a column of strings they are strings, since `NA` is also Namibia.
pub(crate) const NULL_MARKERS: [&str; 18] = [
    "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN", "<NA>", "N/A", "NA", "NULL",
    "NaN", "None", "n/a", "nan", "null",
];

pub(super) fn is_null_marker(text: &str) -> bool {
    // No marker ends in a digit, and most values do.
    !text.as_bytes().last().is_some_and(u8::is_ascii_digit) && NULL_MARKERS.contains(&text)
}
