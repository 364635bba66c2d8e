//! Adds a new array to the consolidated metadata of its parent groups, if they have any.
//!
//! xarray reads only that copy. If it were stale, xarray would miss a new array, and decode a replaced one with the old
//! type and scale.

use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use crate::error::ArrayError;
use crate::formats::zarr::json::{read_for_edit, write_edited};
use crate::formats::zarr::metadata::{ZarrNode, inspect_directory};
use crate::formats::zarr::options::ZarrVersion;

/// Serializes updates within a process, so that concurrent writes do not lose each other's entries.
static UPDATE_LOCK: Mutex<()> = Mutex::new(());

pub(super) fn update(array: &str, version: ZarrVersion) -> Result<(), ArrayError> {
    let _guard = UPDATE_LOCK.lock();
    let mut members = vec![array];
    let directories = array.rmatch_indices('/').map(|(end, _)| &array[..end]);
    // The user need not have access to the directory above a store.
    for group in directories
        .take_while(|directory| inspect_directory(directory).is_ok_and(|found| found == ZarrNode::Group(version)))
    {
        update_group(group, &members, version)?;
        members.push(group);
    }
    Ok(())
}

/// `members` are the array and the groups between it and `group`.
fn update_group(group: &str, members: &[&str], version: ZarrVersion) -> Result<(), ArrayError> {
    let (file, pointer) = match version {
        ZarrVersion::V2 => (format!("{group}/.zmetadata"), "/metadata"),
        ZarrVersion::V3 => (format!("{group}/zarr.json"), "/consolidated_metadata/metadata"),
    };
    let mut json = read_for_edit(&file)?.map_or(Value::Null, Value::Object);
    let Some(Value::Object(entries)) = json.pointer_mut(pointer) else { return Ok(()) };
    for member in members {
        entries.extend(entries_of(member, &member[group.len() + 1..], version)?);
    }
    // zarr-python expects the members of a group next to each other.
    entries.sort_keys();
    write_edited(&file, &json)
}

/// The entries of an array or group, whose path in the consolidated group is `key`.
fn entries_of(member: &str, key: &str, version: ZarrVersion) -> Result<Map<String, Value>, ArrayError> {
    let mut entries = Map::new();
    if version == ZarrVersion::V2 {
        for name in [".zarray", ".zgroup", ".zattrs"] {
            let json = read_for_edit(&format!("{member}/{name}"))?;
            entries.extend(json.map(|json| (format!("{key}/{name}"), json.into())));
        }
    } else if let Some(mut json) = read_for_edit(&format!("{member}/zarr.json"))?.map(Value::Object) {
        if json["node_type"] == "group" {
            // Its members have entries of their own.
            json["consolidated_metadata"] = json!({ "kind": "inline", "must_understand": false, "metadata": {} });
        }
        entries.insert(key.to_owned(), json);
    }
    Ok(entries)
}
