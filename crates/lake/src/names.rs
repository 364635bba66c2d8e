//! File naming conventions of Iceberg writers.

/// The name of a metadata file without its extensions; `None` for other files.
fn metadata_stem(name: &str) -> Option<&str> {
    let stem = name.strip_suffix(".gz").unwrap_or(name).strip_suffix(".metadata.json")?;
    Some(stem.strip_suffix(".gz").unwrap_or(stem))
}

/// The number in the name of a metadata file: `00003-UUID.metadata.json` or `v3.metadata.json`.
pub(crate) fn metadata_version(name: &str) -> Option<u64> {
    // The first part of a UUID can be a number.
    let stem = metadata_stem(name).filter(|stem| !is_uuid(stem.as_bytes()))?;
    stem.strip_prefix('v').unwrap_or(stem).split('-').next()?.parse().ok()
}

/// True for `v3.metadata.json`. Such a table has no catalog: the file is the commit.
#[cfg(feature = "readers")]
pub(crate) fn is_hadoop_metadata(name: &str) -> bool {
    name.starts_with('v') && !name.contains('-')
}

/// True for a name that Iceberg's writers could give to a Parquet file. It has a UUID, but not the prefix of the files
/// of Spark, Delta Lake or DuckDB. Other programs use such names, too.
pub fn is_iceberg_data_name(name: &str) -> bool {
    let has_other_prefix = ["part-", "data_"].iter().any(|prefix| name.starts_with(prefix));
    name.ends_with(".parquet") && !has_other_prefix && name.as_bytes().windows(UUID_BYTES).any(is_uuid)
}

const UUID_BYTES: usize = 36;

fn is_uuid(text: &[u8]) -> bool {
    let is_valid_byte = |(index, byte): (usize, &u8)| match index {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    text.len() == UUID_BYTES && text.iter().enumerate().all(is_valid_byte)
}
