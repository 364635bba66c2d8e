//! Schema merging for CSV files. Columns with the same name become one, of the widest type. Files with different
//! names are refused, unless the user asks for their union.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::CsvTableError;

use super::options::CsvReadOptions;
use super::table::ListedCsvFile;
use super::tasks::Sample;
use super::type_inference::ColumnContent;
use super::value_types::InferredType;
use super::warnings::long_numbers_note;

/// The columns of a table that come from its files.
pub(super) struct TableColumns {
    pub(super) schema: SchemaRef,
    /// For each file the indices of the table's columns in it. `None` if all indices are the same.
    pub(super) mappings: Vec<Option<Vec<Option<usize>>>>,
    pub(super) untyped: UntypedColumns,
}

/// A column that is read as text only because no other type could be inferred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UntypedColumn {
    /// The files have no values.
    Blank,
    /// The sample has no values, but the rest of the files may have some, and those may be numbers or dates.
    Unsampled,
    /// Every sampled value is a number or a date in some format, so their order as text is wrong.
    Values {
        /// The reason why the column is text, with advice.
        cause: Arc<str>,
    },
}

/// The untyped columns of a table, by name.
pub(super) type UntypedColumns = HashMap<String, UntypedColumn>;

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
        TableColumns { schema, mappings: mappings.collect(), untyped: self.untyped }
    }
}

/// The columns of a table of these files. If they are found again after an `INSERT`, each must have the `original`
/// header or the names of the schema. Warnings are added to `warnings`.
pub(super) fn merge_columns(
    files: &[ListedCsvFile],
    samples: &[Sample],
    options: &CsvReadOptions,
    original: Option<&Header>,
    warnings: &mut Vec<String>,
) -> Result<TableColumns, CsvTableError> {
    let (schema, untyped) = match &options.schema {
        Some(schema) if !options.union_by_name || !options.has_header => {
            return map_by_position(files, samples, schema, options.has_header, original);
        }
        Some(schema) => {
            if let Some(header) = original {
                let mut others = files.iter().zip(samples).filter(|(_, sample)| !has_names_of(sample, schema));
                others.try_for_each(|(file, sample)| header.check_same_names(file, sample))?;
            }
            (Arc::clone(schema), UntypedColumns::new())
        }
        None => {
            if !options.union_by_name
                && let Some(header) = Header::of_first(files, samples)
            {
                files.iter().zip(samples).try_for_each(|(file, sample)| header.check_same_names(file, sample))?;
            }
            infer_merged_schema(files, samples, options, warnings)?
        }
    };
    let mapping = |sample: &Sample| {
        let position_of = |field: &Arc<Field>| sample.columns.iter().position(|(name, _)| name == field.name());
        unless_identity(schema.fields().iter().map(position_of).collect())
    };
    Ok(TableColumns { mappings: samples.iter().map(mapping).collect(), schema, untyped })
}

/// The header of a file, with which those of the other files are compared.
#[derive(Default)]
pub(super) struct Header {
    path: String,
    names: Vec<String>,
}

impl Header {
    pub(super) fn of_first(files: &[ListedCsvFile], samples: &[Sample]) -> Option<Header> {
        Some(Header { path: files.first()?.location.name(), names: names_of(samples.first()?) })
    }

    /// Fails unless a file has the same names, in any order.
    fn check_same_names(&self, file: &ListedCsvFile, sample: &Sample) -> Result<(), CsvTableError> {
        let names = names_of(sample);
        let (missing, added) = (names_only_in(&self.names, &names), names_only_in(&names, &self.names));
        if missing.is_empty() && added.is_empty() {
            return Ok(());
        }
        Err(CsvTableError::Columns { path: file.location.name(), first: self.path.clone(), missing, added })
    }
}

fn names_of(sample: &Sample) -> Vec<String> {
    sample.columns.iter().map(|(name, _)| name.clone()).collect()
}

/// The names that `others` lacks.
fn names_only_in(names: &[String], others: &[String]) -> Vec<String> {
    let others: HashSet<&String> = others.iter().collect();
    names.iter().filter(|name| !others.contains(name)).cloned().collect()
}

/// True if a file has the header that `INSERT` writes for this schema.
fn has_names_of(sample: &Sample, schema: &Schema) -> bool {
    sample.columns.iter().map(|(name, _)| name).eq(schema.fields().iter().map(|field| field.name()))
}

fn unless_identity(mapping: Vec<Option<usize>>) -> Option<Vec<Option<usize>>> {
    let is_same = mapping.iter().enumerate().all(|(number, index)| *index == Some(number));
    (!is_same).then_some(mapping)
}

/// Maps a schema's columns by their position in the first file, ignoring their names. Another file may reorder that
/// file's columns, but not rename them.
fn map_by_position(
    files: &[ListedCsvFile],
    samples: &[Sample],
    schema: &SchemaRef,
    has_header: bool,
    original: Option<&Header>,
) -> Result<TableColumns, CsvTableError> {
    let expected = schema.fields().len();
    let first = Header::of_first(files, samples).unwrap_or_default();
    let header = original.unwrap_or(&first);
    let mut mappings = Vec::with_capacity(samples.len());
    for (file, sample) in files.iter().zip(samples) {
        let count = sample.columns.len();
        // Trailing delimiters in the header do not create columns.
        let has_extra_columns = sample.columns.iter().skip(expected).any(|(name, _)| !name.is_empty());
        if count < expected || has_extra_columns {
            return Err(CsvTableError::ColumnCount { path: file.location.name(), expected, found: count });
        }
        let position_of = |name: &String| sample.columns.iter().position(|(other, _)| other == name);
        let indices: Option<Vec<usize>> = header.names.iter().take(expected).map(position_of).collect();
        let is_inserted = original.is_some() && has_names_of(sample, schema);
        if has_header && indices.is_none() && !is_inserted {
            header.check_same_names(file, sample)?;
        }
        let indices = indices.filter(|_| has_header).map(|indices| indices.into_iter().map(Some).collect());
        mappings.push(indices.and_then(unless_identity));
    }
    Ok(TableColumns { schema: Arc::clone(schema), mappings, untyped: UntypedColumns::new() })
}

/// A column of the files that have been merged so far.
struct MergedColumn<'a> {
    name: &'a str,
    /// `Null` while no file has a value.
    kind: InferredType,
    /// The index of the first file with a value.
    first_file: usize,
    content: ColumnContent,
    /// True if a file has only spaces and null markers, which are strings unless other files have values.
    has_markers: bool,
    /// True if `content` covers all records.
    is_complete: bool,
}

/// Infers the columns of the files, in the order in which they first appear.
fn infer_merged_schema(
    files: &[ListedCsvFile],
    samples: &[Sample],
    options: &CsvReadOptions,
    warnings: &mut Vec<String>,
) -> Result<(SchemaRef, UntypedColumns), CsvTableError> {
    let mut notes = Vec::new();
    let columns = merge_samples(files, samples, &mut notes);
    if let Some((name, _)) = options.types.iter().find(|(name, _)| columns.iter().all(|column| column.name != name)) {
        let known = columns.iter().map(|column| column.name.to_owned()).collect();
        return Err(CsvTableError::NoColumn { column: name.clone(), known });
    }
    notes.extend(columns.iter().filter_map(|column| long_numbers_warning(column, files, samples)));
    notes.retain(|(column, _)| options.types.iter().all(|(name, _)| name != column));

    // A column without values in the sample may have any values later, so it is text. DataFusion makes it a column of
    // NULLs, and would lose them.
    let is_inferring = options.schema_infer_max_rec > 0;
    let is_fully_sampled = samples.iter().all(|sample| sample.is_whole) && is_inferring;
    let (mut fields, mut untyped) = (Vec::new(), UntypedColumns::new());
    for column in &columns {
        let explicit = options.types.iter().find(|(name, _)| name == column.name);
        let data_type = match (explicit, column.kind) {
            (Some((_, data_type)), _) => data_type.clone(),
            (None, InferredType::Null) if column.has_markers || !is_fully_sampled => DataType::Utf8,
            (None, kind) => kind.data_type(),
        };
        if data_type == DataType::Utf8 && explicit.is_none() && is_inferring {
            let all_notes = samples.iter().flat_map(|sample| &sample.notes).chain(&notes);
            untyped.extend(column.untyped(all_notes).map(|kind| (column.name.to_owned(), kind)));
        }
        fields.push(Field::new(column.name, data_type, true));
    }
    warnings.extend(notes.into_iter().map(|(_, note)| note));
    Ok((Arc::new(Schema::new(fields)), untyped))
}

/// Merges the columns of the samples by name. Conflicts of types are added to `notes`, each with its column's name.
fn merge_samples<'a>(
    files: &[ListedCsvFile],
    samples: &'a [Sample],
    notes: &mut Vec<(String, String)>,
) -> Vec<MergedColumn<'a>> {
    let mut columns: Vec<MergedColumn<'a>> = Vec::new();
    let mut indices: HashMap<&str, usize> = HashMap::new();
    for (file_index, sample) in samples.iter().enumerate() {
        for (position, (name, kind)) in sample.columns.iter().enumerate() {
            let index = *indices.entry(name).or_insert(columns.len());
            if index == columns.len() {
                columns.push(MergedColumn {
                    name,
                    kind: InferredType::Null,
                    first_file: file_index,
                    content: ColumnContent::Missing,
                    has_markers: false,
                    is_complete: true,
                });
            }
            let column = &mut columns[index];
            let content = sample.findings.contents.get(position).copied().unwrap_or(ColumnContent::Text);
            column.content = column.content.max(content);
            column.is_complete &= sample.findings.is_complete;
            if content == ColumnContent::Missing || *kind == InferredType::Null {
                column.has_markers |= *kind != InferredType::Null;
                continue;
            }
            let merged = column.kind.merge(*kind);
            if column.kind == InferredType::Null {
                column.first_file = file_index;
            } else if merged == InferredType::Utf8 && column.kind != *kind {
                let conflict = CsvTableError::Types {
                    column: name.clone(),
                    path: files[file_index].location.name(),
                    data_type: kind.data_type(),
                    first: files[column.first_file].location.name(),
                    first_type: column.kind.data_type(),
                };
                notes.push((name.clone(), conflict.to_string()));
            }
            column.kind = merged;
        }
    }
    columns
}

/// The name of a column with a warning about it, if its numbers do not fit a double.
fn long_numbers_warning(
    column: &MergedColumn<'_>,
    files: &[ListedCsvFile],
    samples: &[Sample],
) -> Option<(String, String)> {
    if !matches!(column.kind, InferredType::LongNumber | InferredType::RoundedFloat64) {
        return None;
    }
    let is_cause =
        |(name, kind): &(String, InferredType)| name == column.name && (*kind == column.kind || kind.is_long());
    let cause = samples.iter().position(|sample| sample.columns.iter().any(is_cause)).unwrap_or(column.first_file);
    Some((column.name.to_owned(), long_numbers_note(column.name, column.kind, &files[cause].location.name())))
}

impl MergedColumn<'_> {
    /// Classifies a column of type text; `None` if it holds real text. `notes` are the warnings about all columns.
    fn untyped<'n>(&self, mut notes: impl Iterator<Item = &'n (String, String)>) -> Option<UntypedColumn> {
        let name = self.name;
        match self.content {
            ColumnContent::Missing if self.is_complete => Some(UntypedColumn::Blank),
            ColumnContent::Missing => Some(UntypedColumn::Unsampled),
            ColumnContent::Inconclusive | ColumnContent::Text => None,
            ColumnContent::Values => {
                // The notes about a whole file have an empty name.
                let cause = match notes.find(|(column, _)| column == name && !name.is_empty()) {
                    Some((_, note)) => note.clone(),
                    None => format!(
                        "column {name} is text, since its numbers or dates have no common type; convert it in the \
                         query, or give it a type: option types"
                    ),
                };
                Some(UntypedColumn::Values { cause: cause.into() })
            }
        }
    }
}
