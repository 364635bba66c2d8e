//! Zarr arrays in a store. Neither their own metadata nor the consolidated copy may describe a mixture of chunks.

use futures::{FutureExt, TryFutureExt};
use serde_json::{Value, json};
use starling::array::files::{ZarrCompression, ZarrOptions, ZarrVersion};
use starling::prelude::*;
use starling_files::stores::server::{ReceivedRequest, ServerBehavior};

use crate::faults::{Bucket, Fault, Files, Gate, Outcome, Write, cluster, seeded_rng};

const ARRAY: &str = "t.zarr/a";

fn options(version: ZarrVersion) -> ZarrOptions {
    ZarrOptions { chunks: Some(vec![2]), version, overwrite: true, ..ZarrOptions::default() }
}

fn old_array(cluster: &Cluster) -> Array<i64> {
    Array::<i64>::arange(cluster, 1, 9, 1, Blocks::Auto)
}

/// Three blocks of one chunk each.
fn new_array(cluster: &Cluster) -> Array<i64> {
    Array::<i64>::arange(cluster, 101, 107, 1, Blocks::Auto).rechunk([2])
}

fn write(array: Array<i64>, directory: &str, options: ZarrOptions) -> Write<'static> {
    let url = format!("{directory}/{ARRAY}");
    async move { array.to_zarr(&url, options).await }.map_err(|error| error.to_string()).boxed()
}

/// The files of the old array, in a group with consolidated metadata.
async fn old_files(cluster: &Cluster, bucket: &Bucket, version: ZarrVersion) -> Files {
    let group = if version == ZarrVersion::V2 {
        vec![(".zgroup", json!({ "zarr_format": 2 })), (".zmetadata", json!({ "metadata": {} }))]
    } else {
        let consolidated = json!({ "kind": "inline", "must_understand": false, "metadata": {} });
        vec![("zarr.json", json!({ "zarr_format": 3, "node_type": "group", "consolidated_metadata": consolidated }))]
    };
    let group = group.into_iter().map(|(name, json)| (format!("t.zarr/{name}"), json.to_string().into()));
    let directory = bucket.directory_with(&group.collect());
    write(old_array(cluster), &directory, options(version)).await.unwrap();
    bucket.files(&directory)
}

/// What a reader gets who opens the array.
#[derive(Debug, PartialEq)]
struct View {
    shape: Value,
    chunks: Files,
}

/// The views by the array's own metadata, and by the consolidated copy, as far as they exist.
fn views(files: &Files) -> Vec<View> {
    let mut chunks = files.clone();
    chunks.retain(|name, _| name.ends_with(|last: char| last.is_ascii_digit()));
    let shapes = [
        ("t.zarr/a/zarr.json", "/shape"),
        ("t.zarr/a/.zarray", "/shape"),
        ("t.zarr/zarr.json", "/consolidated_metadata/metadata/a/shape"),
        ("t.zarr/.zmetadata", "/metadata/a~1.zarray/shape"),
    ];
    let view = |(name, pointer): (&str, &str)| {
        let json: Value = serde_json::from_slice(files.get(name)?).unwrap();
        Some(View { shape: json.pointer(pointer)?.clone(), chunks: chunks.clone() })
    };
    shapes.into_iter().filter_map(view).collect()
}

async fn fail_at_each_step(version: ZarrVersion) {
    let (cluster, bucket, mut rng) = (cluster().await, Bucket::new(), seeded_rng());
    let old = old_files(&cluster, &bucket, version).await;
    let directory = bucket.directory_with(&old);
    let steps = bucket.count_steps(write(new_array(&cluster), &directory, options(version))).await;
    let new = bucket.files(&directory);
    let (old_views, new_views) = (views(&old), views(&new));
    assert_eq!((old_views.len(), new_views.len()), (2, 2));
    for step in 0..steps {
        let (fault, directory) = (Fault::choose(&mut rng), bucket.directory_with(&old));
        let write_new = || write(new_array(&cluster), &directory, options(version));
        let outcome = bucket.inject(&cluster, &directory, step, fault, write_new()).await;
        let (case, left) = (format!("{fault:?} at {step}: {outcome:?}"), bucket.files(&directory));
        for view in views(&left) {
            assert!(old_views.contains(&view) || new_views.contains(&view), "{case}: {view:?} is a mixture");
        }
        let has_new_chunks = new_views[0].chunks.iter().any(|(name, bytes)| left.get(name) == Some(bytes));
        match &outcome {
            Outcome::Succeeded => assert!(left == new, "{case}"),
            Outcome::Failed(error) if has_new_chunks => {
                let reports = ["could not be removed (", "may be left", "are left", "the new array is complete"];
                assert!(reports.iter().any(|report| error.contains(report)), "{case}");
            }
            _ => {}
        }
        write_new().await.unwrap_or_else(|error| panic!("{case}: the next write fails with {error}"));
        assert!(bucket.files(&directory) == new, "{case}: the next write differs");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn version_2_fails_at_each_step() {
    fail_at_each_step(ZarrVersion::V2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn version_3_fails_at_each_step() {
    fail_at_each_step(ZarrVersion::V3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_array_stays_if_the_write_cannot_succeed() {
    let (cluster, bucket, version) = (cluster().await, Bucket::new(), ZarrVersion::V3);
    let old = old_files(&cluster, &bucket, version).await;
    let directory = bucket.directory_with(&old);
    let assert_fails = async |array: Array<i64>, options: ZarrOptions, expected: &str| {
        let error = write(array, &directory, options).await.unwrap_err();
        assert!(error.contains(expected) && bucket.files(&directory) == old, "{error}");
    };
    let failing = new_array(&cluster).map_blocks(task!(|block: &Block<i64>| {
        assert!(block.view().iter().all(|element| *element != 106), "a bad element");
        Block::from(block.view().to_owned())
    }));
    assert_fails(failing, options(version), "a bad element").await;
    let bad_level = ZarrOptions { compression: ZarrCompression::Gzip { level: 99 }, ..options(version) };
    assert_fails(new_array(&cluster), bad_level, "GzipCodec").await;
    bucket.refuse(ReceivedRequest::deletes_objects);
    assert_fails(new_array(&cluster), options(version), "Refused").await;
    bucket.heal();
    bucket.server.set_behavior(ServerBehavior { refuses_lists: true, ..ServerBehavior::default() });
    assert_fails(new_array(&cluster), options(version), "the right to list").await;
}

/// The stored array, with each element increased by 1.
async fn incremented(cluster: &Cluster, directory: &str) -> Array<i64> {
    let stored = Array::<i64>::from_zarr(cluster, &format!("{directory}/{ARRAY}")).await.unwrap();
    stored.map_blocks(task!(|block: &Block<i64>| Block::from(block.view().mapv(|element| element + 1))))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_is_read_after_the_removal_of_its_array_fails_the_write() {
    let (cluster, bucket, version) = (cluster().await, Bucket::new(), ZarrVersion::V3);
    let directory = bucket.directory_with(&old_files(&cluster, &bucket, version).await);
    let expected = incremented(&cluster, &directory).await.compute().await.unwrap();
    write(incremented(&cluster, &directory).await, &directory, options(version)).await.unwrap();
    let stored = Array::<i64>::from_zarr(&cluster, &format!("{directory}/{ARRAY}")).await.unwrap();
    assert_eq!(stored.compute().await.unwrap(), expected);

    // The read finds all chunks but no metadata, as does that for a block which was lost during the uploads.
    let mut failing = write(incremented(&cluster, &directory).await, &directory, options(version));
    let read = std::sync::Arc::new(Gate::default());
    let server_gate = read.clone();
    bucket.refuse(move |request| {
        if request.path.ends_with("/c/0") {
            server_gate.hold_first();
        }
        false
    });
    read.run_until_reached(&mut failing).await;
    bucket.server.remove(&format!("{}/{ARRAY}/zarr.json", directory.strip_prefix("s3:/").unwrap()));
    read.open();
    let error = failing.await.unwrap_err();
    assert!(error.contains("after the removal of the old array"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_write_waits_for_its_uploads_and_removes_their_chunks() {
    let (cluster, bucket) = (cluster().await, Bucket::new());
    let directory = bucket.directory_with(&Files::new());
    let (upload, refusal) = (std::sync::Arc::new(Gate::default()), std::sync::Arc::new(Gate::default()));
    let gates = (upload.clone(), refusal.clone());
    bucket.refuse(move |request| {
        let is_upload_of = |chunk: &str| request.completes_object() && request.path.ends_with(chunk);
        if is_upload_of("/c/0") {
            gates.0.hold_first();
        } else if is_upload_of("/c/2") {
            gates.1.hold_first();
        }
        is_upload_of("/c/2")
    });
    let mut failing = write(new_array(&cluster), &directory, options(ZarrVersion::V3));
    upload.run_until_reached(&mut failing).await;
    refusal.open();
    upload.open_for(failing).await.unwrap_err();
    assert_eq!(bucket.files(&directory), Files::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upload_of_a_cancelled_write_does_not_change_the_next_array() {
    let (cluster, bucket, version) = (cluster().await, Bucket::new(), ZarrVersion::V3);
    let directory = bucket.directory_with(&Files::new());
    let upload = bucket.hold_upload();
    upload.run_until_reached(&mut write(new_array(&cluster), &directory, options(version))).await;
    upload.open_for(write(old_array(&cluster), &directory, options(version))).await.unwrap();
    let stored = Array::<i64>::from_zarr(&cluster, &format!("{directory}/{ARRAY}")).await.unwrap();
    assert_eq!(stored.compute().await.unwrap(), old_array(&cluster).compute().await.unwrap());
}
