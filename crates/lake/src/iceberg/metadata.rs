//! Reads a metadata file, also in forms that other readers accept and the library does not.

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

/// A metadata file with a JSON object.
pub(super) struct MetadataFile {
    pub(super) path: Path,
    json: Value,
}

impl MetadataFile {
    /// # Errors
    /// [`LakeError::Damaged`] if the file is not a JSON object, and errors of the store.
    pub(super) async fn read(storage: &TableStorage, path: Path) -> Result<MetadataFile, LakeError> {
        let bytes = storage.read_path(&path).await?;
        let damaged = |error: &dyn std::error::Error| {
            LakeError::Damaged(format!("/{path} is not a metadata file ({error}): name another one in metadata_file"))
        };
        let mut unzipped = Vec::new();
        let text = if bytes.starts_with(&GZIP_MAGIC) {
            MultiGzDecoder::new(&bytes[..]).read_to_end(&mut unzipped).map_err(|error| damaged(&error))?;
            &unzipped[..]
        } else {
            &bytes[..]
        };
        let json = Value::Object(serde_json::from_slice(text).map_err(|error| damaged(&error))?);
        Ok(MetadataFile { path, json })
    }

    /// Reads the file that the option `metadata_file` names: by a URI, an absolute path, or a path in the table's folder.
    /// If there is none, its name is looked up in `metadata/`, where a table that was moved has it.
    pub(super) async fn read_named(storage: &TableStorage, given: &str) -> Result<MetadataFile, LakeError> {
        let by_name = Path::parse(format!("{}/{}", storage.log_folder(), given.rsplit('/').next().unwrap_or_default()));
        let literal = given.contains('/').then(|| storage.path_of_option(given));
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
            "the metadata_file {given} does not exist: give the catalog's metadata_location, or a name in metadata/"
        )))
    }

    pub(super) fn name(&self) -> &str {
        self.path.filename().unwrap_or_default()
    }

    pub(super) fn updated_ms(&self) -> i64 {
        self.json["last-updated-ms"].as_i64().unwrap_or_default()
    }

    pub(super) fn property(&self, name: &str) -> Option<&str> {
        self.json["properties"][name].as_str()
    }

    /// False also if a file has no UUID, which version 1 allows.
    pub(super) fn is_of_other_table(&self, other: &MetadataFile) -> bool {
        let uuids = self.json["table-uuid"].as_str().zip(other.json["table-uuid"].as_str());
        uuids.is_some_and(|(one, other)| !one.eq_ignore_ascii_case(other))
    }

    /// The names of its latest predecessors.
    pub(super) fn logged_names(&self) -> impl Iterator<Item = &str> {
        let entries = self.json["metadata-log"].as_array().into_iter().flatten();
        entries.filter_map(|entry| entry["metadata-file"].as_str()?.rsplit('/').next())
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
            Some(2..) => complete(&mut json),
            _ => {}
        }
        // The library borrows strings, which a `Value` does not lend.
        serde_json::from_str(&json.to_string()).map_err(|error| match unknown_type(&json["schemas"]) {
            Some(name) => LakeError::Unsupported(format!("the type {name}")),
            None => LakeError::Metadata { file: self.name().to_owned(), source: Box::new(error) },
        })
    }
}

/// Adds what the library demands of versions 2 and 3, and a reader does not need.
fn complete(json: &mut Value) {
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

/// The first type in these schemas that the library does not know. Its own error names none.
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
