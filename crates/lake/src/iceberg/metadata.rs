//! Parses Iceberg metadata files, including variants that other readers accept and iceberg-rust rejects.

use std::io::Read;

use flate2::read::MultiGzDecoder;
use iceberg::spec::{PrimitiveType, TableMetadata};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde::Deserialize;
use serde_json::{Value, json};

use super::storage::TableStorage;
use crate::LakeError;

const GZIP_MAGIC: [u8; 2] = [0x1F, 0x8B];
const FORMAT_VERSION_MAX: u64 = 3;

/// A metadata file, parsed as untyped JSON.
pub(super) struct MetadataFile {
    path: Path,
    json: Value,
}

impl MetadataFile {
    /// # Errors
    /// [`LakeError::Damaged`] if the file is not a JSON object, and errors of the store.
    pub(super) async fn read(storage: &TableStorage, path: Path) -> Result<MetadataFile, LakeError> {
        let bytes = storage.read_path(&path).await?;
        let corrupt_error = |error: &dyn std::error::Error| {
            LakeError::Damaged(format!("/{path} is not a metadata file ({error}): name another one in metadata_file"))
        };
        let mut decompressed = Vec::new();
        let text = if bytes.starts_with(&GZIP_MAGIC) {
            MultiGzDecoder::new(&bytes[..]).read_to_end(&mut decompressed).map_err(|error| corrupt_error(&error))?;
            &decompressed[..]
        } else {
            &bytes[..]
        };
        let json = Value::Object(serde_json::from_slice(text).map_err(|error| corrupt_error(&error))?);
        Ok(MetadataFile { path, json })
    }

    /// Reads the file that the option `metadata_file` names: by a URI, an absolute path, or a path in the table's folder.
    /// If that file does not exist, its name is looked up in `metadata/`, in case the table was moved.
    pub(super) async fn read_named(storage: &TableStorage, location: &str) -> Result<MetadataFile, LakeError> {
        let by_name =
            Path::parse(format!("{}/{}", storage.log_folder(), location.rsplit('/').next().unwrap_or_default()));
        let literal = location.contains('/').then(|| storage.path_of_option(location));
        let literal_path = literal.as_ref().and_then(|path| path.as_ref().ok()).cloned();
        for path in [literal_path, by_name.ok()].into_iter().flatten() {
            match storage.store().head(&path).await {
                Ok(_) => return MetadataFile::read(storage, path).await,
                Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(LakeError::read(error)),
            }
        }
        literal.transpose()?;
        Err(LakeError::NoSnapshot(format!(
            "the metadata_file {location} does not exist: pass the catalog's metadata_location, or a name in metadata/"
        )))
    }

    fn name(&self) -> &str {
        self.path.filename().unwrap_or_default()
    }

    pub(super) fn is_branch(&self, name: &str) -> bool {
        self.json["refs"][name]["type"] == "branch"
    }

    pub(super) fn parse(&self) -> Result<TableMetadata, LakeError> {
        let mut json = self.json.clone();
        match json["format-version"].as_u64() {
            Some(version) if version > FORMAT_VERSION_MAX => {
                return Err(LakeError::Unsupported(format!("the format version {version}")));
            }
            Some(2..) => add_required_fields(&mut json),
            _ => {}
        }
        // iceberg-rust deserializes borrowed strings, which `from_value` cannot provide.
        serde_json::from_str(&json.to_string()).map_err(|error| match unknown_type(&json["schemas"]) {
            Some(name) => LakeError::Unsupported(format!("the type {name}")),
            None => LakeError::Metadata { file: self.name().to_owned(), source: Box::new(error) },
        })
    }
}

/// Adds fields that iceberg-rust requires in format versions 2 and 3, but that reading does not need.
fn add_required_fields(json: &mut Value) {
    // PyIceberg writes default values in version 2.
    if json["schemas"].to_string().contains("\"initial-default\":") {
        json["format-version"] = json!(3);
    }
    if json["next-row-id"].is_null() {
        json["next-row-id"] = json!(0);
    }
    // Snapshots from before an upgrade have the fields of version 1.
    let snapshots = json.get_mut("snapshots").and_then(Value::as_array_mut);
    for snapshot in snapshots.into_iter().flatten().filter_map(Value::as_object_mut) {
        snapshot.entry("sequence-number").or_insert(json!(0));
        snapshot.entry("summary").or_insert_with(|| json!({"operation": "overwrite"}));
    }
}

/// The first type in these schemas that iceberg-rust does not support. Its own error does not name the type.
fn unknown_type(json: &Value) -> Option<&str> {
    match json {
        Value::Array(items) => items.iter().find_map(unknown_type),
        Value::Object(fields) => {
            ["fields", "type", "element", "key", "value"].iter().find_map(|key| unknown_type(fields.get(*key)?))
        }
        Value::String(name) if !["struct", "list", "map"].contains(&name.as_str()) => {
            <PrimitiveType as Deserialize<'_>>::deserialize(json).is_err().then_some(name.as_str())
        }
        _ => None,
    }
}
