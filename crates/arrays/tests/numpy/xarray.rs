//! Shares Zarr stores with a real xarray, whose side is `datasets.py`.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use starling_actors::Cluster;
use starling_arrays::files::{ZarrOptions, ZarrReadOptions, ZarrVersion, zarr_attributes, zarr_variable};
use starling_arrays::{AnyArray, Array, Chunk, DType};

use crate::context::{Context, seed};
use crate::live::python;

const VARIABLES: [&str; 10] =
    ["plain", "masked", "packed", "scaled", "both", "short", "zero", "long", "missing", "unsigned"];

fn run_xarray(python: &Path, step: &str, directory: &Path) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/numpy/datasets.py");
    let output = Command::new(python).arg("-B").arg(script).arg(step).arg(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Writes a variable into the groups `decoded` and `copied` of its store.
async fn write_back(cluster: &Cluster, store: &str, name: &str, version: ZarrVersion) {
    let path = format!("{store}/{name}");
    match AnyArray::from_zarr(cluster, &path).await {
        Ok(_) => assert_eq!(name, "plain"),
        Err(error) => assert!(name != "plain" && error.to_string().contains("mask_and_scale(true)"), "{error}"),
    }
    for (group, decodes) in [("decoded", true), ("copied", false)] {
        let read_options = ZarrReadOptions::default().mask_and_scale(decodes);
        let array = AnyArray::from_zarr_with(cluster, &path, read_options).await.unwrap();
        let mut variable = zarr_variable(cluster, &path).await.unwrap();
        if !decodes {
            variable.attributes.extend(variable.encoding);
        }
        let options = ZarrOptions {
            version,
            chunks: Some(vec![2, 3]),
            attributes: variable.attributes,
            ..ZarrOptions::default()
        };
        array.to_zarr_with_dimensions(&format!("{store}/{group}/{name}"), &variable.dimensions, options).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn xarray_and_starling_read_each_others_stores() {
    let Some(python) = python() else { return };
    let (cluster, directory) = (Cluster::local(2).await.unwrap(), tempfile::tempdir().unwrap());
    let context = Context::new(&cluster, directory.path(), seed());
    run_xarray(&python, "write", directory.path());
    for version in [ZarrVersion::V2, ZarrVersion::V3] {
        let root = format!("{}/{version:?}", directory.path().display());
        let store = format!("{root}/theirs.zarr");
        assert_eq!(
            Value::Object(zarr_attributes(&cluster, &store).await.unwrap()),
            json!({ "units": "°C", "range": ["-Infinity", "Infinity"], "unset": "NaN", "note": "a \"NaN\" \\", "word": "NaN" })
        );
        for name in VARIABLES {
            write_back(&cluster, &store, name, version).await;
        }

        let options = ZarrOptions { version, overwrite: true, ..ZarrOptions::default() };
        let reference = Array::<f64>::from_zarr(&cluster, &format!("{store}/plain")).await.unwrap();
        reference
            .to_zarr_with_dimensions(&format!("{root}/shared/packed"), &["time", "x"], options.clone())
            .await
            .unwrap();

        // These arrays have no dimension names, and have different shapes within one group.
        for (number, dtype) in DType::ALL.into_iter().enumerate() {
            let shape = vec![number + 1; number % 3];
            let zeros = Chunk::new::<u8>(&shape, vec![0; shape.iter().product()]).unwrap();
            let zeros = context.array_from(&zeros).await.unwrap().astype(dtype);
            zeros.to_zarr(&format!("{root}/zeros.zarr/{dtype}"), options.clone()).await.unwrap();
        }
    }
    run_xarray(&python, "check", directory.path());
}
