//! Row-level predicates of a scan. Each is evaluated only on the rows that the previous ones have kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use datafusion::arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array, new_null_array};
use datafusion::arrow::buffer::{BooleanBuffer, Buffer};
use datafusion::arrow::datatypes::Schema;
use datafusion::common::cast::as_boolean_array;
use datafusion::error::Result;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, conjunction};

use super::file::{ColumnSubset, FilteredFile};
use crate::plan::key_filters::KeySet;

/// An optional predicate that keeps more than this fraction of a window is skipped for [`BACKOFF_WINDOWS`] windows.
const BACKOFF_SELECTIVITY: f64 = 0.8;
const BACKOFF_WINDOWS: u32 = 15;

/// A predicate, with its measured cost.
pub(super) struct RowPredicate {
    columns: ColumnSubset,
    kind: PredicateKind,
    /// True if an operator above the scan applies the same filter, so that the scan may skip it.
    is_optional: bool,
    /// The number of upcoming windows for which an optional predicate is skipped.
    skip_windows: u32,
    /// A bitmap of the results for the row group's dictionary values, once they were computed.
    results: Option<Buffer>,
    /// The total evaluation time, and the number of rows dropped.
    elapsed: Duration,
    dropped_rows: usize,
}

enum PredicateKind {
    /// A boolean expression over the predicate's columns.
    Expr(Arc<dyn PhysicalExpr>),
    /// Membership of its single column in a key set.
    InKeySet(Arc<KeySet>),
}

/// The columns of `schema` that expressions name.
pub(super) fn columns_of<'a>(
    exprs: impl IntoIterator<Item = &'a Arc<dyn PhysicalExpr>>,
    schema: &Schema,
) -> Result<ColumnSubset> {
    let column_indices = exprs.into_iter().flat_map(collect_columns).map(|column| schema.index_of(column.name()));
    let indices: Vec<usize> = column_indices.collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect();
    Ok(ColumnSubset { schema: Arc::new(schema.project(&indices)?), indices })
}

impl RowPredicate {
    /// Converts the terms of a conjunction to predicates. Terms on the same columns are combined.
    pub(super) fn all(terms: &[Arc<dyn PhysicalExpr>], used_schema: &Schema) -> Result<Vec<RowPredicate>> {
        let mut grouped = BTreeMap::<_, Vec<_>>::new();
        for term in terms {
            grouped.entry(columns_of([term], used_schema)?.indices).or_default().push(Arc::clone(term));
        }
        grouped.into_values().map(|terms| RowPredicate::of(conjunction(terms), used_schema, false)).collect()
    }

    pub(super) fn of(expr: Arc<dyn PhysicalExpr>, used_schema: &Schema, is_optional: bool) -> Result<RowPredicate> {
        let columns = columns_of([&expr], used_schema)?;
        let kind = PredicateKind::Expr(reassign_expr_columns(expr, &columns.schema)?);
        Ok(RowPredicate::new(columns, kind, is_optional))
    }

    /// An optional predicate that a column's value is in `keys`.
    pub(super) fn is_in(
        column: &Arc<dyn PhysicalExpr>,
        keys: Arc<KeySet>,
        used_schema: &Schema,
    ) -> Result<RowPredicate> {
        Ok(RowPredicate::new(columns_of([column], used_schema)?, PredicateKind::InKeySet(keys), true))
    }

    fn new(columns: ColumnSubset, kind: PredicateKind, is_optional: bool) -> RowPredicate {
        RowPredicate {
            columns,
            kind,
            is_optional,
            skip_windows: 0,
            results: None,
            elapsed: Duration::ZERO,
            dropped_rows: 0,
        }
    }

    /// Nanoseconds per dropped row. Cheaper predicates are evaluated first.
    pub(super) fn cost(&self) -> f64 {
        self.elapsed.as_nanos() as f64 / (self.dropped_rows + 1) as f64
    }

    /// Clears the cached dictionary results.
    pub(super) fn begin_group(&mut self) {
        self.results = None;
    }

    /// Narrows the selection `rows` to the rows that pass. `None` selects all `window` rows.
    pub(super) fn apply(
        &mut self,
        file: &mut FilteredFile,
        window: usize,
        rows: &mut Option<UInt32Array>,
    ) -> Result<()> {
        if self.skip_windows > 0 {
            self.skip_windows -= 1;
            return Ok(());
        }
        // Decode before the timer starts: most columns would be decoded anyway.
        for index in &self.columns.indices {
            file.window_values(*index)?;
        }
        let (started, input_rows) = (Instant::now(), rows.as_ref().map_or(window, UInt32Array::len));
        let selected = match self.select_by_dictionary(file, window, rows.as_ref())? {
            Some(selected) => selected,
            None => {
                let results = self.evaluate_batch(&file.batch(&self.columns, rows.as_ref())?)?;
                match rows {
                    Some(rows) => results.set_indices().map(|position| rows.value(position)).collect(),
                    None => results.set_indices_u32().collect(),
                }
            }
        };
        self.elapsed += started.elapsed();
        self.dropped_rows += input_rows - selected.len();
        if self.is_optional && selected.len() as f64 > BACKOFF_SELECTIVITY * input_rows as f64 {
            self.skip_windows = BACKOFF_WINDOWS;
        }
        if selected.len() < input_rows {
            *rows = Some(selected.into());
        }
        Ok(())
    }

    /// Selects rows by evaluating the predicate once on the dictionary; `None` if evaluating each row is cheaper.
    fn select_by_dictionary(
        &mut self,
        file: &mut FilteredFile,
        window: usize,
        rows: Option<&UInt32Array>,
    ) -> Result<Option<Vec<u32>>> {
        let [index] = self.columns.indices[..] else { return Ok(None) };
        let expected = file.group_rows() / window * rows.map_or(window, UInt32Array::len);
        let window_values = file.window_values(index)?;
        let Some((keys, size)) = window_values.keys() else { return Ok(None) };
        if self.results.is_none() && size <= expected / 2 {
            self.results = Some(self.evaluate_values(window_values.dictionary())?.sliced());
        }
        let Some(results) = self.results.as_deref() else { return Ok(None) };
        let numbers: &[u32] = keys.values();
        let passes_row = |row: u32| {
            let key = numbers[row as usize] as usize;
            results[key / 8] >> (key % 8) & 1 == 1
        };
        let Some(nulls) = keys.nulls() else { return Ok(Some(select_rows(window, rows, passes_row))) };
        let for_null = self.evaluate_values(new_null_array(self.columns.schema.field(0).data_type(), 1))?.value(0);
        Ok(Some(select_rows(window, rows, |row| if nulls.is_valid(row as usize) { passes_row(row) } else { for_null })))
    }

    fn evaluate_values(&self, values: ArrayRef) -> Result<BooleanBuffer> {
        self.evaluate_batch(&RecordBatch::try_new(Arc::clone(&self.columns.schema), vec![values])?)
    }

    /// The result for each row. NULL counts as false.
    fn evaluate_batch(&self, batch: &RecordBatch) -> Result<BooleanBuffer> {
        match &self.kind {
            PredicateKind::InKeySet(keys) => keys.contains_each(batch.column(0)),
            PredicateKind::Expr(expr) => {
                let results = expr.evaluate(batch)?.into_array(batch.num_rows())?;
                let results = as_boolean_array(&results)?;
                Ok(results.nulls().map_or_else(|| results.values().clone(), |nulls| results.values() & nulls.inner()))
            }
        }
    }
}

/// The selected rows for which `passes` is true.
fn select_rows(window: usize, rows: Option<&UInt32Array>, passes: impl Fn(u32) -> bool) -> Vec<u32> {
    let (mut selected, mut count) = (vec![0; rows.map_or(window, UInt32Array::len)], 0);
    // Write unconditionally, because a branch here would be unpredictable.
    let test_row = |row| {
        selected[count] = row;
        count += usize::from(passes(row));
    };
    match rows {
        Some(rows) => rows.values().iter().copied().for_each(test_row),
        None => (0..window as u32).for_each(test_row),
    }
    selected.truncate(count);
    selected
}
