//! Comparison of query results, with tolerances for row order and floating point.
//!
//! The order of rows does not matter, except that the columns that the query orders by must agree row by row. Floats
//! agree within a relative 1e-6, since their sums depend on the order of addition. All other values, decimals included,
//! must be equal. If the other system returns a float for such a column, it must agree to the last digit of the
//! decimal.

use std::cmp::Ordering;
use std::fmt;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch};
use datafusion::arrow::compute::{cast, concat_batches};
use datafusion::arrow::datatypes::{DataType, Field, Float64Type, Schema, SchemaRef};
use datafusion::arrow::row::{RowConverter, Rows, SortField};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use starling_runtime::whole_file::NewFile;

/// The largest difference between floats, relative to the larger one.
const TOLERANCE: f64 = 1e-6;
/// The absolute tolerance. Cancellation leaves residues of this size, as in the correlation of constant columns.
const ABSOLUTE_TOLERANCE: f64 = 1e-12;
/// The number of rows above which answers are compared by checksums.
const ROWS_MAX: usize = 1_000_000;

/// A system's answer to a query.
#[derive(Clone, Debug)]
pub(crate) struct QueryAnswer {
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
}

/// The system that produced an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerSource {
    /// DataFusion, plain or on the cluster. Names and types of columns must be the same, and NaN is not NULL.
    DataFusion,
    /// Another system, with names and types of its own. pandas has only NaN for NULL.
    OtherSystem,
}

impl QueryAnswer {
    /// An answer of these batches. All columns become nullable, since batches of one answer may differ in that.
    pub(crate) fn new(schema: &Schema, batches: Vec<RecordBatch>) -> anyhow::Result<QueryAnswer> {
        let fields = schema.fields().iter();
        let fields = fields.map(|field| Field::new(field.name(), field.data_type().clone(), true)).collect::<Vec<_>>();
        let schema = Arc::new(Schema::new(fields));
        let batches =
            batches.into_iter().map(|batch| RecordBatch::try_new(Arc::clone(&schema), batch.columns().to_vec()));
        Ok(QueryAnswer { batches: batches.collect::<Result<_, _>>()?, schema })
    }

    /// Reads an answer from a Parquet file.
    pub(crate) fn read(path: &Path) -> anyhow::Result<QueryAnswer> {
        let file = File::open(path).with_context(|| format!("there is no answer in {}", path.display()))?;
        let reader = ParquetRecordBatchReaderBuilder::try_new(file)?;
        let schema = Arc::clone(reader.schema());
        let batches = reader.build()?.collect::<Result<Vec<_>, _>>()?;
        QueryAnswer::new(&schema, batches)
    }

    /// Writes the answer to a Parquet file, which appears once it is complete.
    pub(crate) fn write(&self, path: &Path) -> anyhow::Result<()> {
        let new_file = NewFile::create(path)?;
        let mut writer = ArrowWriter::try_new(new_file.file(), Arc::clone(&self.schema), None)?;
        for batch in &self.batches {
            writer.write(batch)?;
        }
        writer.close()?;
        new_file.put_in_place()?;
        Ok(())
    }

    pub(crate) fn rows(&self) -> usize {
        self.batches.iter().map(RecordBatch::num_rows).sum()
    }

    /// The rows, with each cell as text.
    pub(crate) fn texts(&self) -> anyhow::Result<Vec<Vec<String>>> {
        let mut texts = Vec::new();
        for batch in &self.batches {
            for row in 0..batch.num_rows() {
                let cells = batch.columns().iter().map(|column| array_value_to_string(column, row));
                texts.push(cells.collect::<Result<_, _>>()?);
            }
        }
        Ok(texts)
    }

    /// Compares this answer with the expected one. `ordered_by` has the indices of the sort columns.
    ///
    /// # Errors
    /// The error describes the first difference.
    pub(crate) fn agrees_with(
        &self,
        reference: &QueryAnswer,
        ordered_by: &[usize],
        source: AnswerSource,
    ) -> anyhow::Result<()> {
        let kinds = common_kinds(&self.schema, &reference.schema, source)?;
        let (got, expected) = (self.rows(), reference.rows());
        ensure!(got == expected, "{got} rows instead of {expected}");
        let nan_is_null = source == AnswerSource::OtherSystem;
        if got > ROWS_MAX {
            ensure!(ordered_by.is_empty(), "an ordered answer of so many rows is not compared");
            let (got, expected) =
                (RowSums::of(self, &kinds, nan_is_null)?, RowSums::of(reference, &kinds, nan_is_null)?);
            return got.agree_with(&expected);
        }
        let got = SortedAnswer::of(self, &kinds, nan_is_null)?;
        let expected = SortedAnswer::of(reference, &kinds, nan_is_null)?;
        for column in ordered_by {
            got.column_agrees(&expected, *column, &kinds[*column]).context("the order is wrong")?;
        }
        got.agrees_with(&expected)
    }
}

/// How two columns are compared.
#[derive(Clone, Debug, PartialEq)]
enum ColumnComparison {
    Exact(DataType),
    /// Values may differ by the tolerance, or by `unit`, which is the last digit of a decimal that is compared with a
    /// float.
    Float {
        unit: f64,
    },
}

const FLOAT: ColumnComparison = ColumnComparison::Float { unit: 0.0 };

fn common_kinds(got: &Schema, reference: &Schema, source: AnswerSource) -> anyhow::Result<Vec<ColumnComparison>> {
    let (columns, expected) = (got.fields().len(), reference.fields().len());
    ensure!(columns == expected, "{columns} columns instead of {expected}");
    let pairs = got.fields().iter().zip(reference.fields());
    pairs
        .map(|(got, reference)| {
            if source == AnswerSource::DataFusion {
                ensure!(got.name() == reference.name(), "column {} instead of {}", got.name(), reference.name());
                let (got_type, reference_type) = (got.data_type(), reference.data_type());
                ensure!(
                    got_type == reference_type,
                    "column {}: type {got_type} instead of {reference_type}",
                    got.name()
                );
            }
            common_kind(got, reference)
        })
        .collect()
}

fn common_kind(got: &Field, reference: &Field) -> anyhow::Result<ColumnComparison> {
    let (got_kind, reference_kind) = (kind(got.data_type()), kind(reference.data_type()));
    match (&got_kind, &reference_kind) {
        (Some(got), Some(reference)) if got == reference => Ok(got.clone()),
        // One system may have widened the type.
        (Some(ColumnComparison::Exact(got)), Some(ColumnComparison::Exact(reference)))
            if [got, reference].iter().all(|one| one.is_numeric()) =>
        {
            Ok(ColumnComparison::Float { unit: last_digit(got).max(last_digit(reference)) })
        }
        (Some(ColumnComparison::Float { .. }), Some(ColumnComparison::Exact(exact)))
        | (Some(ColumnComparison::Exact(exact)), Some(ColumnComparison::Float { .. }))
            if exact.is_numeric() =>
        {
            Ok(ColumnComparison::Float { unit: last_digit(exact) })
        }
        // pandas stores dates as times.
        (Some(ColumnComparison::Exact(DataType::Timestamp(..))), Some(ColumnComparison::Exact(DataType::Date32))) => {
            Ok(ColumnComparison::Exact(DataType::Date32))
        }
        _ => bail!(
            "column {}: type {} cannot be compared with {}",
            reference.name(),
            got.data_type(),
            reference.data_type()
        ),
    }
}

/// The value of one unit in the last digit of a decimal. 0 for other types.
fn last_digit(data_type: &DataType) -> f64 {
    match data_type {
        DataType::Decimal128(_, scale) => 10_f64.powi(-i32::from(*scale)),
        _ => 0.0,
    }
}

/// How two columns of this type are compared. `None` if the type is not supported.
fn kind(data_type: &DataType) -> Option<ColumnComparison> {
    if data_type.is_integer() {
        return Some(ColumnComparison::Exact(DataType::Int64));
    }
    match data_type {
        DataType::Float16 | DataType::Float32 | DataType::Float64 => Some(FLOAT),
        DataType::Decimal32(_, scale) | DataType::Decimal64(_, scale) | DataType::Decimal128(_, scale) => {
            Some(ColumnComparison::Exact(DataType::Decimal128(38, *scale)))
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Some(ColumnComparison::Exact(DataType::Utf8View)),
        DataType::Dictionary(_, values) => kind(values),
        DataType::Boolean | DataType::Date32 | DataType::Timestamp(..) => {
            Some(ColumnComparison::Exact(data_type.clone()))
        }
        _ => None,
    }
}

/// A batch prepared for comparison: the exact columns as sortable rows, and the float columns separately.
struct ComparableColumns {
    rows: Option<Rows>,
    floats: Vec<FloatColumn>,
}

/// A float column, and the absolute difference allowed in addition to the relative tolerance.
struct FloatColumn {
    values: Float64Array,
    unit: f64,
}

impl ComparableColumns {
    fn of(batch: &RecordBatch, kinds: &[ColumnComparison], nan_is_null: bool) -> anyhow::Result<ComparableColumns> {
        let (mut exact, mut floats): (Vec<ArrayRef>, _) = (Vec::new(), Vec::new());
        for (column, kind) in batch.columns().iter().zip(kinds) {
            match kind {
                ColumnComparison::Exact(data_type) => exact.push(cast(column, data_type)?),
                ColumnComparison::Float { unit } => {
                    floats.push(FloatColumn { values: as_floats(column, nan_is_null)?, unit: *unit });
                }
            }
        }
        let rows = if exact.is_empty() {
            None
        } else {
            let fields = exact.iter().map(|array| SortField::new(array.data_type().clone())).collect();
            Some(RowConverter::new(fields)?.convert_columns(&exact)?)
        };
        Ok(ComparableColumns { rows, floats })
    }
}

fn as_floats(column: &ArrayRef, nan_is_null: bool) -> anyhow::Result<Float64Array> {
    let floats = cast(column, &DataType::Float64)?;
    let floats = floats.as_primitive::<Float64Type>();
    if nan_is_null {
        return Ok(floats.iter().map(|float| float.filter(|float| !float.is_nan())).collect());
    }
    Ok(floats.clone())
}

/// An answer whose rows are compared one by one.
struct SortedAnswer {
    batch: RecordBatch,
    columns: ComparableColumns,
    /// The indices of the rows, sorted by the exact columns and then by the floats.
    sorted: Vec<usize>,
    nan_is_null: bool,
}

impl SortedAnswer {
    fn of(answer: &QueryAnswer, kinds: &[ColumnComparison], nan_is_null: bool) -> anyhow::Result<SortedAnswer> {
        let batch = concat_batches(&answer.schema, &answer.batches)?;
        let columns = ComparableColumns::of(&batch, kinds, nan_is_null)?;
        let mut sorted: Vec<usize> = (0..batch.num_rows()).collect();
        let by_floats = |a: usize, b: usize| {
            let orders = columns.floats.iter().map(|floats| compare_floats(floats.value_at(a), floats.value_at(b)));
            orders.fold(Ordering::Equal, Ordering::then)
        };
        match &columns.rows {
            Some(rows) => sorted.sort_unstable_by(|a, b| rows.row(*a).cmp(&rows.row(*b)).then(by_floats(*a, *b))),
            None => sorted.sort_unstable_by(|a, b| by_floats(*a, *b)),
        }
        Ok(SortedAnswer { batch, columns, sorted, nan_is_null })
    }

    fn same_key(&self, one: usize, other: usize) -> bool {
        self.columns.rows.as_ref().is_none_or(|rows| rows.row(one) == rows.row(other))
    }

    /// Compares one column row by row, in the answer's order.
    fn column_agrees(&self, reference: &SortedAnswer, index: usize, kind: &ColumnComparison) -> anyhow::Result<()> {
        let kinds = std::slice::from_ref(kind);
        let got = ComparableColumns::of(&self.batch.project(&[index])?, kinds, self.nan_is_null)?;
        let expected = ComparableColumns::of(&reference.batch.project(&[index])?, kinds, self.nan_is_null)?;
        for row in 0..self.batch.num_rows() {
            let same = match (&got.rows, &expected.rows) {
                (Some(got), Some(expected)) => got.row(row) == expected.row(row),
                _ => got.floats[0].agrees(row, &expected.floats[0], row),
            };
            ensure!(same, "{}", Difference { got: self, got_row: row, reference, reference_row: row });
        }
        Ok(())
    }

    fn agrees_with(&self, reference: &SortedAnswer) -> anyhow::Result<()> {
        let length = self.sorted.len();
        let mut begin = 0;
        while begin < length {
            let same =
                reference.sorted[begin..].iter().take_while(|row| reference.same_key(reference.sorted[begin], **row));
            let end = begin + same.count();
            self.run_agrees(reference, begin, end)?;
            begin = end;
        }
        Ok(())
    }

    /// Compares the sorted rows `begin..end`, whose exact columns are all equal in `reference`.
    fn run_agrees(&self, reference: &SortedAnswer, begin: usize, end: usize) -> anyhow::Result<()> {
        let mut unmatched: Vec<usize> = reference.sorted[begin..end].to_vec();
        for &row in &self.sorted[begin..end] {
            // The first remaining row almost always matches. Only nearly equal floats may sort differently.
            let position = unmatched.iter().position(|expected| self.row_agrees(row, reference, *expected));
            let Some(position) = position else {
                bail!("{}", Difference { got: self, got_row: row, reference, reference_row: unmatched[0] });
            };
            unmatched.remove(position);
        }
        Ok(())
    }

    fn row_agrees(&self, row: usize, reference: &SortedAnswer, expected: usize) -> bool {
        let exact = match (&self.columns.rows, &reference.columns.rows) {
            (Some(got), Some(reference)) => got.row(row) == reference.row(expected),
            _ => true,
        };
        let mut floats = self.columns.floats.iter().zip(&reference.columns.floats);
        exact && floats.all(|(got, reference)| got.agrees(row, reference, expected))
    }
}

/// Two rows that should be the same, displayed as text.
struct Difference<'a> {
    got: &'a SortedAnswer,
    got_row: usize,
    reference: &'a SortedAnswer,
    reference_row: usize,
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |table: &SortedAnswer, row: usize| {
            let columns = table.batch.columns().iter();
            let cells = columns.map(|column| {
                let cell = array_value_to_string(column, row);
                cell.unwrap_or_else(|error| format!("({error})"))
            });
            cells.collect::<Vec<_>>().join(" | ")
        };
        write!(f, "row [{}] instead of [{}]", text(self.got, self.got_row), text(self.reference, self.reference_row))
    }
}

impl FloatColumn {
    fn value_at(&self, row: usize) -> Option<f64> {
        self.values.is_valid(row).then(|| self.values.value(row))
    }

    fn agrees(&self, row: usize, reference: &FloatColumn, reference_row: usize) -> bool {
        let (got, expected) = (self.value_at(row), reference.value_at(reference_row));
        let within = got.zip(expected).is_some_and(|(got, expected)| (got - expected).abs() <= self.unit);
        within || is_close(got, expected)
    }
}

fn compare_floats(a: Option<f64>, b: Option<f64>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => a.total_cmp(&b),
        (a, b) => a.is_some().cmp(&b.is_some()),
    }
}

fn is_close(a: Option<f64>, b: Option<f64>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) if a.is_finite() && b.is_finite() => {
            (a - b).abs() <= ABSOLUTE_TOLERANCE.max(TOLERANCE * a.abs().max(b.abs()))
        }
        (Some(a), Some(b)) => a == b || (a.is_nan() && b.is_nan()),
        (a, b) => a.is_none() && b.is_none(),
    }
}

/// Checksums of a large answer. They change if a row is lost, duplicated or modified.
#[derive(Debug, PartialEq)]
struct RowSums {
    /// The sum of the hashes of each row's exact columns.
    hashes: u64,
    /// For each column of floats: the sum of the values, each weighted by a factor between 1 and 2 from its row's hash,
    /// and the sum of such weights over the NULLs.
    floats: Vec<(f64, u64)>,
}

impl RowSums {
    fn of(answer: &QueryAnswer, kinds: &[ColumnComparison], nan_is_null: bool) -> anyhow::Result<RowSums> {
        let floats = kinds.iter().filter(|kind| matches!(kind, ColumnComparison::Float { .. })).count();
        let mut sums = RowSums { hashes: 0, floats: vec![(0.0, 0); floats] };
        for batch in &answer.batches {
            let columns = ComparableColumns::of(batch, kinds, nan_is_null)?;
            for row in 0..batch.num_rows() {
                let hash = columns.rows.as_ref().map_or(0, |rows| {
                    let mut hasher = DefaultHasher::new();
                    rows.row(row).data().hash(&mut hasher);
                    hasher.finish()
                });
                sums.hashes = sums.hashes.wrapping_add(hash);
                let weight = 1.0 + (hash >> 11) as f64 / (1_u64 << 53) as f64;
                for (floats, sum) in columns.floats.iter().zip(&mut sums.floats) {
                    match floats.value_at(row) {
                        Some(float) => sum.0 += weight * float,
                        None => sum.1 = sum.1.wrapping_add(hash | 1),
                    }
                }
            }
        }
        Ok(sums)
    }

    fn agree_with(&self, reference: &RowSums) -> anyhow::Result<()> {
        ensure!(self.hashes == reference.hashes, "the rows differ: their checksums do not match");
        for (column, (got, reference)) in self.floats.iter().zip(&reference.floats).enumerate() {
            ensure!(got.1 == reference.1, "the NULLs differ in the float column {column}");
            let same = is_close(Some(got.0), Some(reference.0));
            ensure!(same, "the weighted sum of the float column {column} is {} instead of {}", got.0, reference.0);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{
        Date32Array, Decimal128Array, Int32Array, Int64Array, StringArray, StringViewArray,
    };
    use datafusion::arrow::array::{TimestampMicrosecondArray, UInt32Array};

    use super::*;

    fn answer(columns: Vec<(&str, ArrayRef)>) -> QueryAnswer {
        let batch =
            RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)));
        let batch = batch.unwrap();
        QueryAnswer::new(&batch.schema(), vec![batch]).unwrap()
    }

    fn pairs(rows: &[(i64, f64)]) -> QueryAnswer {
        answer(vec![
            ("k", Arc::new(rows.iter().map(|row| row.0).collect::<Int64Array>())),
            ("v", Arc::new(rows.iter().map(|row| row.1).collect::<Float64Array>())),
        ])
    }

    fn agree(got: &QueryAnswer, reference: &QueryAnswer) -> bool {
        got.agrees_with(reference, &[], AnswerSource::DataFusion).is_ok()
    }

    #[test]
    fn rows_may_come_in_another_order_and_in_other_batches() {
        let reference = pairs(&[(1, 1.0), (2, 2.0), (2, 3.0)]);
        let mut got = pairs(&[(2, 3.0), (1, 1.0), (2, 2.0)]);
        assert!(agree(&got, &reference));
        let batch = got.batches.remove(0);
        got.batches = vec![batch.slice(0, 1), batch.slice(1, 0), batch.slice(1, 2)];
        assert!(agree(&got, &reference));
    }

    #[test]
    fn extra_duplicated_and_changed_rows_are_detected() {
        let reference = pairs(&[(1, 1.0), (2, 2.0)]);
        for got in [&[(1, 1.0)][..], &[(1, 1.0), (1, 1.0)], &[(1, 1.0), (2, 2.1)], &[(1, 1.0), (3, 2.0)]] {
            assert!(!agree(&pairs(got), &reference), "{got:?}");
        }
        let error = pairs(&[(1, 1.0), (2, 2.5)]).agrees_with(&reference, &[], AnswerSource::DataFusion).unwrap_err();
        assert_eq!(error.to_string(), "row [2 | 2.5] instead of [2 | 2.0]");
    }

    #[test]
    fn floats_agree_within_a_millionth_even_if_that_changes_their_order() {
        let reference = pairs(&[(1, 1.0), (1, 1.000_000_1), (1, -5e9)]);
        assert!(agree(&pairs(&[(1, 1.000_000_2), (1, 1.0), (1, -5e9 - 1.0)]), &reference));
        assert!(!agree(&pairs(&[(1, 1.000_003), (1, 1.0), (1, -5e9)]), &reference));
        assert!(!agree(&pairs(&[(1, f64::INFINITY)]), &pairs(&[(1, 1.0)])));
        assert!(agree(&pairs(&[(1, f64::NAN)]), &pairs(&[(1, f64::NAN)])));
        assert!(agree(&pairs(&[(1, 3e-31)]), &pairs(&[(1, 0.0)])));
        assert!(!agree(&pairs(&[(1, 3e-9)]), &pairs(&[(1, 0.0)])));
    }

    #[test]
    fn only_another_system_may_return_nan_for_null() {
        let nan = answer(vec![("v", Arc::new(Float64Array::from(vec![f64::NAN])))]);
        let null = answer(vec![("v", Arc::new(Float64Array::from(vec![None])))]);
        assert!(!agree(&nan, &null));
        assert!(nan.agrees_with(&null, &[], AnswerSource::OtherSystem).is_ok());
    }

    #[test]
    fn sort_columns_must_agree_row_by_row() {
        // The second and third rows tie in the sort column.
        let reference = pairs(&[(1, 2.0), (3, 1.0), (2, 1.0)]);
        let tie = pairs(&[(1, 2.0), (2, 1.0), (3, 1.0)]);
        assert!(tie.agrees_with(&reference, &[1], AnswerSource::DataFusion).is_ok());
        assert!(tie.agrees_with(&reference, &[0], AnswerSource::DataFusion).is_err());
        let other = pairs(&[(3, 1.0), (1, 2.0), (2, 1.0)]);
        assert!(other.agrees_with(&reference, &[1], AnswerSource::DataFusion).is_err());
    }

    #[test]
    fn decimals_agree_to_the_last_digit_but_another_system_may_return_a_float() {
        let decimals = |value: i128| {
            let array = Decimal128Array::from(vec![value]).with_precision_and_scale(20, 2).unwrap();
            answer(vec![("d", Arc::new(array))])
        };
        assert!(!agree(&decimals(100_000_000_000_001), &decimals(100_000_000_000_000)));
        let float = answer(vec![("x", Arc::new(Float64Array::from(vec![1e12])))]);
        assert!(float.agrees_with(&decimals(100_000_000_000_000), &[], AnswerSource::OtherSystem).is_ok());
        assert!(float.agrees_with(&decimals(100_000_000_000_000), &[], AnswerSource::DataFusion).is_err());
        assert!(float.agrees_with(&decimals(110_000_000_000_000), &[], AnswerSource::OtherSystem).is_err());
        // An average that was cut off after its last digit.
        let average = answer(vec![("x", Arc::new(Float64Array::from(vec![0.014_99])))]);
        assert!(average.agrees_with(&decimals(1), &[0], AnswerSource::OtherSystem).is_ok());
        assert!(average.agrees_with(&decimals(3), &[], AnswerSource::OtherSystem).is_err());
    }

    #[test]
    fn another_system_may_use_other_integer_string_and_date_types() {
        let reference = answer(vec![
            ("n", Arc::new(Int32Array::from(vec![7]))),
            ("t", Arc::new(StringViewArray::from(vec!["a"]))),
            ("d", Arc::new(Date32Array::from(vec![2]))),
        ]);
        let got = answer(vec![
            ("count", Arc::new(UInt32Array::from(vec![7]))),
            ("text", Arc::new(StringArray::from(vec!["a"]))),
            ("day", Arc::new(TimestampMicrosecondArray::from(vec![2 * 86_400_000_000]))),
        ]);
        assert!(got.agrees_with(&reference, &[0, 1, 2], AnswerSource::OtherSystem).is_ok());
        assert!(got.agrees_with(&reference, &[], AnswerSource::DataFusion).is_err());
        let text =
            answer(vec![("n", Arc::new(StringArray::from(vec!["7"]))), ("t", reference.batches[0].column(1).clone())]);
        assert!(text.agrees_with(&reference, &[], AnswerSource::OtherSystem).is_err());
    }

    #[test]
    fn empty_answers_agree() {
        let none = pairs(&[]);
        assert!(agree(&none, &none));
        assert!(agree(&QueryAnswer::new(&none.schema, Vec::new()).unwrap(), &none));
        assert!(!agree(&pairs(&[(1, 1.0)]), &none));
    }

    #[test]
    fn checksums_detect_a_duplicated_row_a_changed_float_and_swapped_floats() {
        let kinds = [ColumnComparison::Exact(DataType::Int64), FLOAT];
        let sums = |rows: &[(i64, f64)]| RowSums::of(&pairs(rows), &kinds, false).unwrap();
        let reference = sums(&[(1, 1.0), (2, 2.0), (3, 3.0)]);
        assert!(sums(&[(3, 3.0), (1, 1.000_000_01), (2, 2.0)]).agree_with(&reference).is_ok());
        assert!(sums(&[(1, 1.0), (2, 2.0), (2, 3.0)]).agree_with(&reference).is_err());
        assert!(sums(&[(1, 1.0), (2, 3.0), (3, 2.0)]).agree_with(&reference).is_err());
        assert!(sums(&[(1, 1.0), (2, 2.01), (3, 3.0)]).agree_with(&reference).is_err());
        let null = answer(vec![
            ("k", Arc::new(Int64Array::from(vec![1, 2, 3]))),
            ("v", Arc::new(Float64Array::from(vec![Some(1.0), Some(2.0), None]))),
        ]);
        assert!(RowSums::of(&null, &kinds, false).unwrap().agree_with(&reference).is_err());
    }

    #[test]
    fn an_answer_round_trips_through_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("answer.parquet");
        let reference = pairs(&[(1, 1.0), (2, f64::MAX)]);
        reference.write(&path).unwrap();
        let read = QueryAnswer::read(&path).unwrap();
        assert!(agree(&read, &reference));
        assert_eq!(read.rows(), 2);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
