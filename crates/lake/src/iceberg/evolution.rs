//! Changes of a table's schema that the library's planning does not follow.

use iceberg::spec::{
    ManifestContentType, NestedField, PartitionField, PrimitiveType, SnapshotRef, TableMetadata, Transform,
};
use iceberg::table::Table;

use crate::LakeError;

/// The fields of all partition specs that the table ever had.
pub(super) fn partition_fields(metadata: &TableMetadata) -> impl Iterator<Item = &PartitionField> {
    metadata.partition_specs_iter().flat_map(|spec| spec.fields())
}

/// A column as each schema has it.
fn versions(metadata: &TableMetadata, id: i32) -> impl Iterator<Item = &NestedField> {
    metadata.schemas_iter().filter_map(move |schema| Some(&**schema.field_by_id(id)?))
}

pub(super) fn is_promoted(metadata: &TableMetadata, id: i32) -> bool {
    versions(metadata, id).zip(versions(metadata, id).skip(1)).any(|(one, other)| one.field_type != other.field_type)
}

/// Adds the columns that once partitioned the table to the schemas that lack them. The library looks them up.
pub(super) fn with_dropped_sources(metadata: TableMetadata) -> Result<TableMetadata, LakeError> {
    let mut ids: Vec<i32> = partition_fields(&metadata).map(|field| field.source_id).collect();
    ids.retain(|id| versions(&metadata, *id).count() < metadata.schemas_iter().len());
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return Ok(metadata);
    }
    let mut schemas = Vec::new();
    for schema in metadata.schemas_iter() {
        let lacking = ids.iter().filter(|id| schema.field_by_id(**id).is_none());
        let lacking = lacking.filter_map(|id| versions(&metadata, *id).next()).map(|field| {
            NestedField::optional(field.id, format!("__dropped_column_{}", field.id), (*field.field_type).clone())
                .into()
        });
        schemas.push(schema.as_ref().clone().into_builder().with_fields(lacking).build()?);
    }
    // The type has no setter for its schemas.
    let mut json = serde_json::to_value(&metadata).map_err(LakeError::read)?;
    json["schemas"] = serde_json::to_value(schemas).map_err(LakeError::read)?;
    serde_json::from_str(&json.to_string()).map_err(LakeError::read)
}

/// Fails if deletes could miss their rows. For the library the partition of the int 2 is not that of the long 2.
pub(super) async fn check_deletes(table: &Table, snapshot: &SnapshotRef) -> Result<(), LakeError> {
    let metadata = table.metadata();
    let is_decimal =
        |field: &NestedField| matches!(field.field_type.as_primitive_type(), Some(PrimitiveType::Decimal { .. }));
    let promoted = partition_fields(metadata).find(|field| {
        matches!(field.transform, Transform::Identity | Transform::Truncate(_))
            && is_promoted(metadata, field.source_id)
            && !versions(metadata, field.source_id).any(is_decimal)
    });
    let Some(field) = promoted else { return Ok(()) };
    let manifests = table.manifest_list_reader(snapshot).load().await?;
    if manifests.entries().iter().any(|manifest| manifest.content == ManifestContentType::Deletes) {
        let feature = format!("a table with delete files whose partition column {} has a promoted type", field.name);
        return Err(LakeError::Unsupported(feature));
    }
    Ok(())
}
