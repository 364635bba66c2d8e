//! Schema merging for CSV files. Columns with the same name become one, of the widest type.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::CsvTableError;

use super::options::CsvReadOptions;
use super::table::ListedCsvFile;
use super::tasks::Sample;
use super::value_types::InferredType;
use super::warnings::long_numbers_note;

/// The columns of a table that come from its files.
pub(super) struct TableColumns {
    pub(super) schema: SchemaRef,
    /// For each file the indices of the table's columns in it. `None` if all indices are the same.
    pub(super) mappings: Vec<Option<Vec<Option<usize>>>>,
}

impl TableColumns {
    /// Keeps the columns with these indices.
    pub(super) fn project(self, projection: &[usize]) -> TableColumns {
        let fields: Vec<_> = projection.iter().map(|index| Arc::clone(&self.schema.fields()[*index])).collect();
        let mappings = self.mappings.iter().map(|mapping| {
            unless_identity(
                projection
                    .iter()
                    .map(|index| mapping.as_ref().map_or(Some(*index), |indices| indices[*index]))
                    .collect(),
            )
        });
        let schema = Arc::new(Schema::new_with_metadata(fields, self.schema.metadata().clone()));
        TableColumns { schema, mappings: mappings.collect() }
    }
}

/// The columns of a table of these files. Warnings are added to `warnings`.
pub(super) fn merge_columns(
    files: &[ListedCsvFile],
    samples: &[Sample],
    options: &CsvReadOptions,
    warnings: &mut Vec<String>,
) -> Result<TableColumns, CsvTableError> {
    let schema = match &options.schema {
        Some(schema) if !options.union_by_name || !options.has_header => {
            return map_by_position(files, samples, schema, options.has_header);
        }
        Some(schema) => Arc::clone(schema),
        None => Arc::new(infer_merged_schema(files, samples, options, warnings)?),
    };
    let mapping = |sample: &Sample| {
        let position_of = |field: &Arc<Field>| sample.columns.iter().position(|(name, _)| name == field.name());
        unless_identity(schema.fields().iter().map(position_of).collect())
    };
    Ok(TableColumns { mappings: samples.iter().map(mapping).collect(), schema })
}

fn unless_identity(mapping: Vec<Option<usize>>) -> Option<Vec<Option<usize>>> {
    let is_same = mapping.iter().enumerate().all(|(number, index)| *index == Some(number));
    (!is_same).then_some(mapping)
}

/// Maps a schema's columns by their position in the first file, ignoring their names.
fn map_by_position(
    files: &[ListedCsvFile],
    samples: &[Sample],
    schema: &SchemaRef,
    has_header: bool,
) -> Result<TableColumns, CsvTableError> {
    let expected = schema.fields().len();
    let first = samples.first().map_or(&[][..], |sample| sample.columns.as_slice());
    let mut mappings = Vec::with_capacity(samples.len());
    for (file, sample) in files.iter().zip(samples) {
        let count = sample.columns.len();
        // Trailing delimiters in the header do not create columns.
        let has_extra_columns = sample.columns.iter().skip(expected).any(|(name, _)| !name.is_empty());
        if count < expected || has_extra_columns {
            return Err(CsvTableError::ColumnCount { path: file.location.name(), expected, found: count });
        }
        let position_of =
            |(name, _): &(String, InferredType)| sample.columns.iter().position(|(other, _)| other == name);
        let indices: Option<Vec<usize>> = first.iter().take(expected).map(position_of).collect();
        let indices = indices.filter(|_| has_header).map(|indices| indices.into_iter().map(Some).collect());
        mappings.push(indices.and_then(unless_identity));
    }
    Ok(TableColumns { schema: Arc::clone(schema), mappings })
}

/// Infers the columns of the files, in the order in which they first appear.
fn infer_merged_schema(
    files: &[ListedCsvFile],
    samples: &[Sample],
    options: &CsvReadOptions,
    warnings: &mut Vec<String>,
) -> Result<Schema, CsvTableError> {
    let mut table: Vec<(String, InferredType, usize)> = Vec::new();
    let mut indices: HashMap<&str, usize> = HashMap::new();
    for (number, sample) in samples.iter().enumerate() {
        let path = || files.get(number).map_or_else(String::new, |file| file.location.name());
        let is_new_column = |(name, _): &(String, InferredType)| !indices.contains_key(name.as_str());
        if number > 0 && !options.union_by_name && sample.columns.iter().all(is_new_column) {
            return Err(CsvTableError::Columns {
                path: path(),
                first: files.first().map_or_else(String::new, |file| file.location.name()),
                missing: table.into_iter().map(|(name, ..)| name).collect(),
                added: sample.columns.iter().map(|(name, _)| name.clone()).collect(),
            });
        }
        for (name, inferred) in &sample.columns {
            let Some((_, merged, first)) = indices.get(name.as_str()).and_then(|index| table.get_mut(*index)) else {
                indices.insert(name, table.len());
                table.push((name.clone(), *inferred, number));
                continue;
            };
            let widened = merged.merge(*inferred);
            let is_explicit = options.types.iter().any(|(column, _)| column == name);
            let types_conflict =
                *merged != *inferred && *merged != InferredType::Null && *inferred != InferredType::Null;
            if widened == InferredType::Utf8 && types_conflict && !is_explicit {
                let type_conflict = CsvTableError::Types {
                    column: name.clone(),
                    path: path(),
                    data_type: inferred.data_type(),
                    first: files.get(*first).map_or_else(String::new, |file| file.location.name()),
                    first_type: merged.data_type(),
                };
                warnings.push(type_conflict.to_string());
            }
            *merged = widened;
        }
    }
    // A column without values in the sample may have any values later, so it is text. DataFusion makes it a column of
    // NULLs, and would lose them.
    let is_fully_sampled = samples.iter().all(|sample| sample.is_whole) && options.schema_infer_max_rec > 0;
    let data_type = |name: &String, inferred: InferredType| {
        let explicit = options.types.iter().find(|(column, _)| column == name);
        match (explicit, inferred) {
            (Some((_, data_type)), _) => data_type.clone(),
            (None, InferredType::Null) if !is_fully_sampled => DataType::Utf8,
            (None, inferred) => inferred.data_type(),
        }
    };
    if let Some((column, _)) = options.types.iter().find(|(column, _)| !indices.contains_key(column.as_str())) {
        let known = table.into_iter().map(|(name, ..)| name).collect();
        return Err(CsvTableError::NoColumn { column: column.clone(), known });
    }
    for (name, inferred, first) in &table {
        if matches!(inferred, InferredType::LongNumber | InferredType::RoundedFloat64)
            && options.types.iter().all(|(column, _)| column != name)
        {
            let is_cause =
                |(other, sampled): &(String, InferredType)| other == name && (sampled == inferred || sampled.is_long());
            let cause = samples.iter().position(|sample| sample.columns.iter().any(is_cause)).unwrap_or(*first);
            warnings.extend(files.get(cause).map(|file| long_numbers_note(name, *inferred, &file.location.name())));
        }
    }
    let fields = table.iter().map(|(name, inferred, _)| Field::new(name, data_type(name, *inferred), true));
    Ok(Schema::new(fields.collect::<Vec<_>>()))
}
