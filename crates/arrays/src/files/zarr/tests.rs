use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use starling_client::Cluster;
use starling_kernels::{Chunk, DType, Scalar};

use super::zarr_attributes;
use crate::compute::chunk_of;
use crate::error::ArrayError;
use crate::files::samples::{numbers, scatter_chunk, slice_chunk};
use crate::formats::FileSource;
use crate::formats::zarr::options::{ZarrCompression, ZarrOptions, ZarrReadOptions, ZarrVersion};
use crate::formats::zarr::source::ZarrSource;
use crate::grid::{Grid, Span, Spans};
use crate::handle::{AnyArray, Array};

fn options(version: ZarrVersion, compression: ZarrCompression) -> ZarrOptions {
    ZarrOptions { chunks: Some(vec![2, 3]), version, compression, ..ZarrOptions::default() }
}

/// Writes an uncompressed version 2 array with only its first chunk.
fn save_first_chunk(root: &Path, dtype: &str, fill: Value, chunk: &[u8]) {
    let array = json!({
        "zarr_format": 2, "shape": [4], "chunks": [3], "dtype": dtype, "compressor": null, "fill_value": fill,
        "order": "C", "filters": null,
    });
    fs::create_dir_all(root).unwrap();
    fs::write(root.join(".zarray"), array.to_string()).unwrap();
    fs::write(root.join("0"), chunk).unwrap();
}

#[test]
fn missing_chunks_are_filled_and_damaged_ones_are_errors() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("a");
    let name = root.to_str().unwrap();
    save_first_chunk(&root, ">i2", json!(-7), &[0, 1, 0, 2, 0, 3]);
    let (source, chunk) = ZarrSource::open(name).unwrap();
    assert_eq!((source.dtype, source.shape.as_slice(), chunk.as_slice()), (DType::Int16, &[4][..], &[3][..]));
    let source = FileSource::Zarr(source);
    let read = |start, len| source.read(&[Span { start, len }].into_iter().collect::<Spans>());
    assert_eq!(read(0, 4).unwrap(), Chunk::new::<i16>(&[4], vec![1, 2, 3, -7]).unwrap());
    assert_eq!(read(1, 1).unwrap().get(&[0]).unwrap(), Scalar::new(2_i16));
    for damaged in [&[0, 1, 0][..], &[0; 8]] {
        fs::write(root.join("0"), damaged).unwrap();
        let error = read(0, 3).unwrap_err().to_string();
        assert!(error.contains("a/0: the chunk is damaged"), "{error}");
    }
    // A chunk of a removed array is not a missing one.
    save_first_chunk(&root, "<i2", json!(0), &[0; 6]);
    assert!(read(0, 4).unwrap_err().to_string().contains("was replaced"));
    fs::remove_dir_all(&root).unwrap();
    assert!(read(0, 4).unwrap_err().to_string().contains("the array is not here"));
}

#[test]
fn open_errors_give_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("t.zarr");
    let error = |root: &Path| ZarrSource::open(root.to_str().unwrap()).map(drop).unwrap_err().to_string();
    assert!(error(&root).contains("there is no Zarr array"));
    save_first_chunk(&root.join("wind"), "<f2", json!(0), &[]);
    assert!(error(&root.join("wind")).contains("elements of type"), "{}", error(&root.join("wind")));
    fs::write(root.join(".zgroup"), r#"{"zarr_format": 2}"#).unwrap();
    assert!(error(&root).contains("add the name of one of its arrays to the path: wind"), "{}", error(&root));
    let text = fs::read_to_string(root.join("wind/.zarray")).unwrap();
    fs::write(root.join("wind/.zarray"), text.replace(r#""compressor":null"#, r#""compressor":{"id":"odd"}"#)).unwrap();
    assert!(error(&root.join("wind")).contains("odd"), "{}", error(&root.join("wind")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_array_is_an_error_of_its_own() {
    let cluster = Cluster::local(1).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("none").display().to_string();
    let error = AnyArray::from_zarr(&cluster, &path).await.unwrap_err();
    assert!(matches!(&error, ArrayError::Missing { path: missing } if *missing == path), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_array_that_cannot_be_read_is_not_a_missing_one() {
    let cluster = Cluster::local(1).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    // The metadata path is not a file.
    fs::create_dir_all(directory.path().join("zarr.json")).unwrap();
    let error = AnyArray::from_zarr(&cluster, directory.path().to_str().unwrap()).await.unwrap_err();
    assert!(matches!(&error, ArrayError::File { .. }) && error.to_string().contains("zarr.json"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_array_round_trips_through_zarr() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let compressions = [ZarrCompression::None, ZarrCompression::Gzip { level: 1 }, ZarrCompression::default()];
    let cases =
        [ZarrVersion::V2, ZarrVersion::V3].into_iter().flat_map(|version| compressions.map(|codec| (version, codec)));
    for (number, (version, compression)) in cases.enumerate() {
        let path = directory.path().join(format!("{number}.zarr")).display().to_string();
        for dtype in DType::ALL {
            let chunk = numbers(dtype, &[5, 7]);
            // The blocks are not aligned to the chunks.
            let array = scatter_chunk(&cluster, &chunk, Grid::regular(&[5, 7], &[3, 4])).await;
            array.to_zarr(&format!("{path}/{dtype}"), options(version, compression)).await.unwrap();
            let back = AnyArray::from_zarr(&cluster, &format!("{path}/{dtype}")).await.unwrap();
            assert_eq!(chunk_of(&back).await.unwrap(), chunk, "{version:?} {compression:?}");
        }
        // The `.zarr` directory is a group, and has no leftover files.
        let group_file = if version == ZarrVersion::V2 { ".zgroup" } else { "zarr.json" };
        assert!(Path::new(&path).join(group_file).exists());
        assert_eq!(fs::read_dir(&path).unwrap().count(), DType::ALL.len() + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn arrays_without_axes_or_elements_are_written_too() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    for (number, shape) in [&[][..], &[0, 3], &[1, 1]].into_iter().enumerate() {
        let path = directory.path().join(number.to_string()).display().to_string();
        let chunk = numbers(DType::Float32, shape);
        let array = scatter_chunk(&cluster, &chunk, Grid::whole(shape)).await;
        array.to_zarr(&path, ZarrOptions::default()).await.unwrap();
        let back = Array::<f32>::from_zarr(&cluster, &path).await.unwrap();
        assert_eq!(chunk_of(&back).await.unwrap(), chunk);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_array_is_replaced_only_on_request() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a").display().to_string();
    let old = numbers(DType::Int32, &[6, 6]);
    let attributes = json!({ "units": "m/s" }).as_object().unwrap().clone();
    let with_attributes = ZarrOptions { attributes: attributes.clone(), ..ZarrOptions::default() };
    let array = scatter_chunk(&cluster, &old, Grid::whole(&[6, 6])).await;
    array.to_zarr(&path, with_attributes).await.unwrap();
    assert_eq!(zarr_attributes(&cluster, &path).await.unwrap(), attributes);
    let error = array.to_zarr(&path, ZarrOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains("set overwrite to replace it"), "{error}");
    let error =
        array.to_zarr(&format!("{path}/b"), ZarrOptions { chunks: Some(vec![1]), ..ZarrOptions::default() }).await;
    assert!(error.unwrap_err().to_string().contains("pass 2 lengths"));

    // The new array is computed from the one that it replaces.
    let stored = AnyArray::from_zarr(&cluster, &path).await.unwrap();
    let overwrite = ZarrOptions { overwrite: true, ..options(ZarrVersion::V2, ZarrCompression::None) };
    stored.to_zarr(&path, overwrite).await.unwrap();
    let back = AnyArray::from_zarr(&cluster, &path).await.unwrap();
    assert_eq!(chunk_of(&back).await.unwrap(), old);
    assert!(zarr_attributes(&cluster, &path).await.unwrap().is_empty());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

    let other = directory.path().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("notes.txt"), "mine").unwrap();
    let overwrite = ZarrOptions { overwrite: true, ..ZarrOptions::default() };
    let error = array.to_zarr(other.to_str().unwrap(), overwrite).await.unwrap_err().to_string();
    assert!(error.contains("there are other files") && other.join("notes.txt").exists(), "{error}");
}

#[test]
fn parts_of_a_chunk_are_read_from_a_shard() {
    // A shard with two chunks, followed by its index.
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("a");
    let codec = |name: &str, configuration: Value| json!({ "name": name, "configuration": configuration });
    let bytes = codec("bytes", json!({ "endian": "little" }));
    let sharding = json!({ "chunk_shape": [2], "codecs": [bytes], "index_codecs": [bytes], "index_location": "end" });
    let array = json!({
        "zarr_format": 3, "node_type": "array", "shape": [4], "data_type": "uint8", "fill_value": 9,
        "chunk_grid": codec("regular", json!({ "chunk_shape": [4] })),
        "chunk_key_encoding": codec("default", json!({ "separator": "/" })),
        "codecs": [codec("sharding_indexed", sharding)],
    });
    fs::create_dir_all(root.join("c")).unwrap();
    fs::write(root.join("zarr.json"), array.to_string()).unwrap();
    let index = [0_u64, 2, u64::MAX, u64::MAX].map(u64::to_le_bytes).concat();
    fs::write(root.join("c/0"), [&[5, 6][..], &index].concat()).unwrap();
    let source = FileSource::Zarr(ZarrSource::open(root.to_str().unwrap()).unwrap().0);
    let whole = Chunk::new::<u8>(&[4], vec![5, 6, 9, 9]).unwrap();
    for (start, len) in [(0, 4), (1, 2), (3, 1)] {
        let region = [Span { start, len }].into_iter().collect();
        assert_eq!(source.read(&region).unwrap(), slice_chunk(&whole, &region));
    }
}

/// Serves a directory on loopback, without range requests, until the process exits. Returns the URL.
fn serve_directory(directory: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(path) = request.first().and_then(|line| line.split(' ').nth(1)) else { continue };
            let file = fs::read(directory.join(path.trim_start_matches('/')));
            let (status, body) = file.map_or(("404 Not Found", Vec::new()), |body| ("200 OK", body));
            let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
            let body = if request[0].starts_with("HEAD") { &[][..] } else { &body };
            // The client may have disconnected.
            let _ = stream.write_all(&[head.as_bytes(), body].concat());
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn an_array_is_read_from_a_web_server() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let url = serve_directory(directory.path().to_owned());
    let chunk = numbers(DType::Float32, &[5, 7]);
    let array = scatter_chunk(&cluster, &chunk, Grid::whole(&[5, 7])).await;
    for version in [ZarrVersion::V2, ZarrVersion::V3] {
        let path = directory.path().join(format!("{version:?}")).display().to_string();
        array.to_zarr(&path, options(version, ZarrCompression::default())).await.unwrap();
        let back = AnyArray::from_zarr(&cluster, &format!("{url}/{version:?}")).await.unwrap();
        assert_eq!(chunk_of(&back).await.unwrap(), chunk, "{version:?}");
    }

    save_first_chunk(&directory.path().join("gaps"), "<i2", json!(-7), &[1, 0, 2, 0, 3, 0]);
    let stored = ZarrReadOptions::default().mask_and_scale(false);
    let with_gaps = AnyArray::from_zarr_with(&cluster, &format!("{url}/gaps"), stored).await.unwrap();
    assert_eq!(chunk_of(&with_gaps).await.unwrap(), Chunk::new::<i16>(&[4], vec![1, 2, 3, -7]).unwrap());
    let error = AnyArray::from_zarr(&cluster, &format!("{url}/none")).await.unwrap_err();
    assert!(matches!(error, ArrayError::Missing { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_fill_value_masks_nothing_and_wrong_metadata_is_named() {
    let (cluster, directory) = (Cluster::local(1).await.unwrap(), tempfile::tempdir().unwrap());
    let path = directory.path().to_str().unwrap();
    let decode = || AnyArray::from_zarr_with(&cluster, path, ZarrReadOptions::default().mask_and_scale(true));
    save_first_chunk(directory.path(), "|u1", json!(0), &[0, 1, 255]);
    fs::write(directory.path().join(".zattrs"), r#"{"missing_value": [-1, 1.5, NaN]}"#).unwrap();
    let array = decode().await.unwrap();
    assert_eq!(array.compute_chunk().await.unwrap(), Chunk::new::<u8>(&[4], vec![0, 1, 255, 0]).unwrap());

    let error = array.to_zarr_with_dimensions(path, &["x", "y"], ZarrOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("pass one name for each axis"), "{error}");
    for name in ["scale_factor", "missing_value"] {
        fs::write(directory.path().join(".zattrs"), json!({ name: "unknown" }).to_string()).unwrap();
        let error = decode().await.unwrap_err().to_string();
        assert!(error.contains(&format!("{name} is \"unknown\", which is not a number")), "{error}");
        AnyArray::from_zarr(&cluster, path).await.unwrap_err();
        AnyArray::from_zarr_with(&cluster, path, ZarrReadOptions::default().mask_and_scale(false)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_numbers_are_read_only_with_a_choice() {
    let (cluster, directory) = (Cluster::local(1).await.unwrap(), tempfile::tempdir().unwrap());
    let path = directory.path().to_str().unwrap();
    save_first_chunk(directory.path(), "|u1", json!(0), &[0, 1, 255]);
    fs::write(directory.path().join(".zattrs"), r#"{"scale_factor": 0.5}"#).unwrap();
    let error = AnyArray::from_zarr(&cluster, path).await.unwrap_err().to_string();
    assert!(error.contains("scale_factor") && error.contains("mask_and_scale(true)"), "{error}");

    let decoded = Chunk::new::<f64>(&[4], vec![0.0, 0.5, 127.5, 0.0]).unwrap();
    let stored = Chunk::new::<u8>(&[4], vec![0, 1, 255, 0]).unwrap();
    for (decodes, expected) in [(true, decoded), (false, stored)] {
        let options = ZarrReadOptions::default().mask_and_scale(decodes);
        let array = AnyArray::from_zarr_with(&cluster, path, options).await.unwrap();
        assert_eq!(array.compute_chunk().await.unwrap(), expected);
    }
}
