//! Fills in the file and row counts that v1 manifest lists may omit. iceberg-rust requires them in upgraded tables.

use apache_avro::types::Value;
use apache_avro::{Reader, Schema, Writer};
use bytes::Bytes;
use iceberg::spec::{FormatVersion, ManifestList};

/// The Avro schema that iceberg-rust reads. Scan planning does not use the counts.
const SCHEMA: &str = r#"{"type": "record", "name": "manifest_file", "fields": [
    {"name": "manifest_path", "type": "string"},
    {"name": "manifest_length", "type": "long"},
    {"name": "partition_spec_id", "type": "int"},
    {"name": "content", "type": "int", "default": 0},
    {"name": "sequence_number", "type": "long", "default": 0},
    {"name": "min_sequence_number", "type": "long", "default": 0},
    {"name": "added_snapshot_id", "type": "long"},
    {"name": "added_files_count", "type": "int", "default": 1},
    {"name": "existing_files_count", "type": "int", "default": 1},
    {"name": "deleted_files_count", "type": "int", "default": 1},
    {"name": "added_rows_count", "type": "long", "default": 1},
    {"name": "existing_rows_count", "type": "long", "default": 1},
    {"name": "deleted_rows_count", "type": "long", "default": 1},
    {"name": "partitions", "default": null, "type": ["null", {"type": "array", "items": {
        "type": "record", "name": "field_summary", "fields": [
            {"name": "contains_null", "type": "boolean"},
            {"name": "contains_nan", "type": ["null", "boolean"], "default": null},
            {"name": "lower_bound", "type": ["null", "bytes"], "default": null},
            {"name": "upper_bound", "type": ["null", "bytes"], "default": null}]}}]},
    {"name": "key_metadata", "type": ["null", "bytes"], "default": null}]}"#;

/// Adds missing counts to a manifest list. If that fails, the list is returned as is, and iceberg-rust reports it.
pub(super) fn with_counts(list: Bytes) -> Bytes {
    if ManifestList::parse_with_version(&list, FormatVersion::V2).is_ok() {
        return list;
    }
    rewrite(&list).map_or(list, Bytes::from)
}

fn rewrite(list: &[u8]) -> Option<Vec<u8>> {
    let schema = Schema::parse_str(SCHEMA).ok()?;
    let mut writer = Writer::new(&schema, Vec::new());
    for entry in Reader::new(list).ok()? {
        let Value::Record(mut fields) = entry.ok()? else { return None };
        fields.retain(|(name, _)| !name.ends_with("_count"));
        writer.append(Value::Record(fields).resolve(&schema).ok()?).ok()?;
    }
    writer.into_inner().ok()
}
