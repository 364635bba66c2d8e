//! Workarounds for schema evolution that iceberg-rust's scan planning does not handle.

use iceberg::spec::{
    ManifestContentType, NestedField, PartitionField, PrimitiveType, SnapshotRef, TableMetadata, Transform,
};
use iceberg::table::Table;

use crate::LakeError;

/// The fields of all partition specs that the table ever had.
pub(super) fn partition_fields(metadata: &TableMetadata) -> impl Iterator<Item = &PartitionField> {
    metadata.partition_specs_iter().flat_map(|spec| spec.fields())
}

/// The definition of a field in each schema that contains it.
fn field_versions(metadata: &TableMetadata, id: i32) -> impl Iterator<Item = &NestedField> {
    metadata.schemas_iter().filter_map(move |schema| Some(&**schema.field_by_id(id)?))
}

pub(super) fn is_promoted(metadata: &TableMetadata, id: i32) -> bool {
    field_versions(metadata, id)
        .zip(field_versions(metadata, id).skip(1))
        .any(|(previous, next)| previous.field_type != next.field_type)
}

/// Adds dropped partition source columns back to the schemas, because iceberg-rust fails to look them up otherwise.
pub(super) fn with_dropped_sources(metadata: TableMetadata) -> Result<TableMetadata, LakeError> {
    let mut ids: Vec<i32> = partition_fields(&metadata).map(|field| field.source_id).collect();
    ids.retain(|id| field_versions(&metadata, *id).count() < metadata.schemas_iter().len());
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return Ok(metadata);
    }
    let mut schemas = Vec::new();
    for schema in metadata.schemas_iter() {
        let missing_fields = ids.iter().filter(|id| schema.field_by_id(**id).is_none());
        let missing_fields = missing_fields.filter_map(|id| field_versions(&metadata, *id).next()).map(|field| {
            NestedField::optional(field.id, format!("__dropped_column_{}", field.id), (*field.field_type).clone())
                .into()
        });
        schemas.push(schema.as_ref().clone().into_builder().with_fields(missing_fields).build()?);
    }
    // `TableMetadata` has no setter for its schemas.
    let mut json = serde_json::to_value(&metadata).map_err(LakeError::read)?;
    json["schemas"] = serde_json::to_value(schemas).map_err(LakeError::read)?;
    serde_json::from_str(&json.to_string()).map_err(LakeError::read)
}

/// Fails if deletes could miss their rows: iceberg-rust treats partition values int 2 and long 2 as different.
pub(super) async fn check_deletes(table: &Table, snapshot: &SnapshotRef) -> Result<(), LakeError> {
    let metadata = table.metadata();
    let is_decimal =
        |field: &NestedField| matches!(field.field_type.as_primitive_type(), Some(PrimitiveType::Decimal { .. }));
    let promoted = partition_fields(metadata).find(|field| {
        matches!(field.transform, Transform::Identity | Transform::Truncate(_))
            && is_promoted(metadata, field.source_id)
            && !field_versions(metadata, field.source_id).any(is_decimal)
    });
    let Some(field) = promoted else { return Ok(()) };
    let manifests = table.manifest_list_reader(snapshot).load().await?;
    if manifests.entries().iter().any(|manifest| manifest.content == ManifestContentType::Deletes) {
        let feature = format!("a table with delete files whose partition column {} has a promoted type", field.name);
        return Err(LakeError::Unsupported(feature));
    }
    Ok(())
}
