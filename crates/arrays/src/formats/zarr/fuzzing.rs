//! Fuzz target for Zarr metadata.

use serde_json::{Value, json};
use starling_kernels::DType;
use starling_testing::fuzzing::decoder;

use super::fill_value::{FILL_VALUE, parse_element};
use super::json::quote_non_finite;
use super::metadata::{array, array_files, user_attributes};
use super::options::{ZarrOptions, ZarrVersion};
use super::source::ZarrSource;

decoder!(
    zarr_metadata,
    "arrays",
    [ZarrVersion::V2, ZarrVersion::V3]
        .into_iter()
        .flat_map(|version| {
            let attributes = [(FILL_VALUE.to_owned(), json!(1))].into_iter().collect();
            let options = ZarrOptions { version, attributes, ..ZarrOptions::default() };
            [DType::Int8, DType::Float32, DType::Complex128].into_iter().flat_map(move |dtype| {
                let files =
                    array_files(array(dtype, &[4, 6], &[2, 3], &options), dtype, &["x".into(), "y".into()], &options);
                files.into_iter().map(|(_, text)| text.split_whitespace().collect::<String>())
            })
        })
        .chain([r#"{"_FillValue": [NaN, -Infinity], "a": "NaN\""}"#.to_owned()])
);

fn zarr_metadata(bytes: &[u8]) {
    let quoted = quote_non_finite(bytes, "");
    assert!(quoted == bytes || serde_json::from_slice::<Value>(bytes).is_err(), "valid JSON stays as it is");
    let Ok(Value::Object(json)) = serde_json::from_slice(&quoted) else { return };
    json.values().for_each(|value| _ = DType::ALL.map(|dtype| parse_element(value, dtype)));
    let directory = tempfile::tempdir().expect("there is a temporary directory");
    let names: &[&str] = if json.contains_key("node_type") { &["zarr.json"] } else { &[".zarray", ".zattrs"] };
    names
        .iter()
        .try_for_each(|name| std::fs::write(directory.path().join(name), bytes))
        .expect("the disk has free space");
    let root = directory.path().to_string_lossy();
    if let (Ok(Some(attributes)), Ok((source, _))) = (user_attributes(&root), ZarrSource::open(&root)) {
        drop(source.variable(&Value::Object(attributes).to_string()));
    }
}
