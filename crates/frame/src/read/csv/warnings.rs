//! Warnings about CSV files that are probably being misread, each with advice.

use datafusion::common::utils::quote_identifier;

use super::near_miss::{DateFormats, FULL_WIDTH, HALF_WIDTH, NearMiss};
use super::type_inference::{ColumnSample, may_have_thousands};
use super::value_types::InferredType;
use starling_files::csv_parse::normalize_spelling;

/// The line of a value that a probe has found in the middle of a file.
pub(super) const UNKNOWN_LINE: u64 = 0;

/// The findings from sampling a file.
pub(super) struct SampledFile<'a> {
    pub(super) path: &'a str,
    /// The names of the columns. `sampled` has their values.
    pub(super) names: &'a [String],
    pub(super) sampled: &'a [ColumnSample],
    /// True if the user gave the separator.
    pub(super) has_explicit_delimiter: bool,
    /// True if each name but the first begins with a space.
    pub(super) are_names_spaced: bool,
    /// The line where the trailing empty records begin.
    pub(super) blank_rows_from: Option<u64>,
    /// The line of the first quote that neither begins nor ends a field.
    pub(super) stray_quote: Option<u64>,
}

impl SampledFile<'_> {
    /// The warnings, each with the name of its column, or an empty name.
    pub(super) fn notes(&self) -> Vec<(String, String)> {
        let columns = self.names.iter().zip(self.sampled);
        let column_warnings =
            columns.filter_map(|(name, sampled)| Some((name.clone(), self.text_column(name, sampled)?)));
        let file_warnings =
            [self.single_column(), self.leading_spaces(), self.stray_quotes(), self.trailing_blank_rows()];
        file_warnings.into_iter().flatten().map(|note| (String::new(), note)).chain(column_warnings).collect()
    }

    /// There is only one column, but its name contains another separator than the given one.
    fn single_column(&self) -> Option<String> {
        let [name] = self.names else { return None };
        let separator = name.chars().find(|character| matches!(character, ',' | ';' | '\t' | '|'))?;
        let delimiter = if separator == '\t' { "tab".to_owned() } else { format!("'{separator}'") };
        self.has_explicit_delimiter.then(|| {
            format!(
                "{} has one column, {name:?}; if these are several, name their separator: option delimiter={delimiter}",
                self.path
            )
        })
    }

    /// Strings begin with the space that follows each separator.
    fn leading_spaces(&self) -> Option<String> {
        let path = self.path;
        let column = |has: fn(&ColumnSample) -> bool| {
            let mut columns = self.names.iter().zip(self.sampled);
            columns.find(|(_, sampled)| has(sampled)).map(|(name, _)| name)
        };
        if let Some(name) = column(ColumnSample::has_space_before_quote) {
            return Some(format!(
                "the quotes in column {name} of {path} are text, since a space precedes them; remove the spaces after \
                 separators from the file"
            ));
        }
        let name = column(ColumnSample::has_spaces).filter(|_| self.are_names_spaced)?;
        Some(format!(
            "strings of {path} begin with the space after each separator; remove it in the query, such as ltrim({})",
            quote_identifier(name)
        ))
    }

    /// A quote probably moves text into other fields or rows.
    fn stray_quotes(&self) -> Option<String> {
        // Quotes after spaces have a warning of their own.
        let line = self.stray_quote.filter(|_| !self.sampled.iter().any(ColumnSample::has_space_before_quote))?;
        Some(format!(
            "{}, line {line}: a stray quote, so fields may be shifted or lose their quotes; if the quote is text, put \
             its field in quotes and write it twice, or name another character: option quote",
            self.path
        ))
    }

    /// The last rows are empty, as in a sheet that is longer than its table.
    fn trailing_blank_rows(&self) -> Option<String> {
        let (line, name) = self.blank_rows_from.zip(self.names.first())?;
        Some(format!(
            "{} ends in rows of nothing but separators, from line {line} on, which are rows of NULLs; leave them out \
             with WHERE {} IS NOT NULL",
            self.path,
            quote_identifier(name)
        ))
    }

    /// A column of strings looks like one of numbers, dates or times.
    fn text_column(&self, column: &str, sampled: &ColumnSample) -> Option<String> {
        let (text, line, kind) = sampled.blocking_value()?;
        let (what, data_type) = match kind {
            InferredType::Date32 => ("dates", "date"),
            InferredType::Timestamp { .. } => ("times", "timestamp"),
            InferredType::Int64 => ("numbers", "bigint"),
            _ => ("numbers", "double"),
        };
        let name = quote_identifier(column);
        let advice = match NearMiss::of(&normalize_spelling(text)) {
            Some(NearMiss::Separators) => {
                let problem = if may_have_thousands(text.trim()) { "that value is ambiguous: " } else { "" };
                format!("{problem}set its thousands separator (option thousands) or decimal separator (option decimal)")
            }
            Some(NearMiss::Placeholder) => {
                format!("if such strings mean NULL, say so: option nulls={}", sampled.markers())
            }
            Some(NearMiss::Unit(unit)) => {
                format!("convert it to numbers in the query, such as CAST(replace({name}, '{unit}', '') AS double)")
            }
            Some(NearMiss::Negative) => "write negative numbers with a leading minus sign".to_owned(),
            Some(NearMiss::Notation) => format!("give it a type: option types={column} double"),
            Some(NearMiss::FullWidth) => format!(
                "convert it to numbers in the query: CAST(translate({name}, '{FULL_WIDTH}', '{HALF_WIDTH}') AS double)"
            ),
            Some(NearMiss::LongInteger) => format!("give it a type: option types={column} decimal(38,0)"),
            Some(NearMiss::Date { formats, has_time }) => {
                date_advice(&name, sampled.date_formats().unwrap_or(formats), has_time.then_some(text))
            }
            None => format!(
                "if it means NULL, say so: option nulls={}; if its row is not a record, leave that out: options \
             types={column} {data_type} and on_bad_row=skip",
                sampled.markers()
            ),
        };
        let place = if line == UNKNOWN_LINE { self.path.to_owned() } else { format!("{}, line {line}", self.path) };
        Some(format!("column {column} is text, not {what}, because of {text:?} in {place}; {advice}"))
    }
}

/// The warning about a column whose numbers do not fit a double.
pub(super) fn long_numbers_note(column: &str, kind: InferredType, path: &str) -> String {
    let (state, purpose) = if kind.is_long() { ("text", "compute with them") } else { ("rounded", "choose") };
    format!(
        "column {column} is {state}, since {path} has numbers with more digits than a double keeps; to {purpose}, \
         give it a type: option types={column} decimal(38,9) with as many decimals as it needs, or types={column} double"
    )
}

/// The advice for a column of dates in one of these formats. `time` is one of its values, if they have times.
fn date_advice(name: &str, formats: DateFormats, time: Option<&str>) -> String {
    let convert = |format: &str| match time {
        None => format!("to_date({name}, '{format}')"),
        Some(text) => format!("to_timestamp({name}, '{format} {}')", time_format(text)),
    };
    let what = if time.is_some() { "timestamps" } else { "dates" };
    let conversions: Vec<String> = formats.formats().map(convert).collect();
    format!("convert it to {what} in the query, with their format: {}", conversions.join(" or "))
}

/// The format of the time in a timestamp that is written like `text`.
fn time_format(text: &str) -> &'static str {
    let has_seconds = text.matches(':').count() > 1;
    let text = text.trim_end().to_ascii_uppercase();
    match (text.ends_with("AM") || text.ends_with("PM"), has_seconds) {
        (true, true) => "%I:%M:%S %p",
        (true, false) => "%I:%M %p",
        (false, true) => "%H:%M:%S",
        (false, false) => "%H:%M",
    }
}
