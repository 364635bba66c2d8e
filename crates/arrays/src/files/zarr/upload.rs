//! Writes a Zarr array to an object store, which cannot rename a directory. No failure leaves a readable mixture.
//!
//! ```text
//!  step                                     a failure leaves
//!  compute the blocks                       the old array
//!  remove the old metadata                  the old array, or none
//!  remove its consolidated copies, chunks   no array
//!  upload the chunks                        no array; the chunks are removed once the uploads have ended
//!  write the metadata                       no array, or the new one
//!  update the consolidated metadata         the new array
//! ```
//!
//! A lost block must not be computed again from the array that it replaces, whose chunks may be new by then. So such
//! blocks pass through [`fn@check_block`], which fails once the old metadata is gone.

use std::collections::HashSet;
use std::sync::Arc;

use futures::future::try_join_all;
use starling_client::{Cluster, CurrentNode};
use starling_files::blobs;
use starling_files::input::remote;
use starling_files::output_commit::{
    WriteCleanup, WriteRegistry, cleanup_problem, describe_new_files, random, wait_for_dropped_writes, with_note,
};
use starling_macros::task;
use starling_runtime::task::ClientError;
use tokio::sync::Mutex;

use super::write::ChunkWriter;
use super::{consolidated, destination};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::files::writing::write_on_workers;
use crate::formats::errors::file_error;
use crate::formats::zarr::metadata::{MetadataFile, ZarrNode, inspect_directory};
use crate::formats::zarr::options::{ZarrOptions, ZarrVersion};
use crate::formats::zarr::store::with_sources;
use crate::grid::Spans;
use crate::node::{Materialized, Node, NodeKind, inputs_of, node_id};
use crate::run::Run;

/// The files that make a directory an array, in versions 3 and 2.
const ARRAY_FILES: [&str; 2] = ["zarr.json", ".zarray"];

/// Held while a worker changes the metadata of one of this client's arrays. Two workers would overwrite each other's
/// changes of consolidated metadata.
#[derive(Default)]
struct MetadataLock(Arc<Mutex<()>>);

pub(super) async fn write_to_store(
    cluster: &Cluster,
    node: &Arc<Node>,
    writer: ChunkWriter,
    files: Vec<MetadataFile>,
    options: &ZarrOptions,
) -> Result<(), ArrayError> {
    writer.check_metadata()?;
    let target = writer.root.clone();
    wait_for_dropped_writes(cluster, &target).await;
    let check = check_store::task(&target, options.version, options.overwrite);
    let replaces_existing = cluster.submit(check).result().await?;
    let checks_blocks =
        replaces_existing && may_read(node, &target) && cluster.submit(has_array::task(&target)).result().await?;
    let mut materialized = Run::new(cluster).materialize(node).await?;
    if checks_blocks {
        let calls: Vec<_> = materialized.blocks.iter().map(|block| check_block::task(block.clone(), &target)).collect();
        materialized.blocks = cluster.submit_all(calls).await.into();
    }
    if replaces_existing {
        // The array may be computed from the one that it replaces.
        try_join_all(materialized.blocks.iter().map(|block| block.wait())).await?;
    }
    let write = random();
    let mut cleanup = WriteCleanup::in_store(cluster, write, target.clone(), None);
    let metadata_lock = cluster.extension(MetadataLock::default);
    let outcome = async {
        if replaces_existing {
            cleanup.complete_locked(&metadata_lock.0, clear_store::task(&target)).await?;
        }
        if let Err(error) = upload_blocks(cluster, materialized, &writer, write).await {
            cleanup.stop_tasks().await;
            return Err(match cleanup.complete_locked(&metadata_lock.0, clear_store::task(&target)).await {
                Ok(()) => error,
                Err(left) => with_note(error, &cleanup_problem(&left)),
            });
        }
        cleanup.complete_locked(&metadata_lock.0, describe_store::task(&target, files, options.version)).await
    };
    let outcome = outcome.await;
    // No task is left that it could wait for, and a failure is logged.
    let _ = cleanup.end(outcome.is_ok()).await;
    Ok(outcome?)
}

/// True if computing an array may read the one at `target`.
fn may_read(array: &Arc<Node>, target: &str) -> bool {
    let (mut pending, mut visited) = (vec![array], HashSet::new());
    while let Some(node) = pending.pop() {
        match &node.kind {
            // The origin of these blocks is unknown.
            NodeKind::Materialized(_) => return true,
            NodeKind::File(source) if path_in_store(source.path()) == path_in_store(target) => return true,
            _ => pending.extend(inputs_of(node).iter().filter(|input| visited.insert(node_id(input)))),
        }
    }
    false
}

/// A URL without its scheme and host, which have several spellings for one store. `None` for a path on a disk.
fn path_in_store(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    Some(rest.split_once('/').map_or("", |(_, path)| path))
}

async fn upload_blocks(
    cluster: &Cluster,
    materialized: Materialized,
    writer: &ChunkWriter,
    write: u64,
) -> Result<(), ClientError> {
    let call = |block, spans| upload_chunks::task(block, writer, spans, write);
    write_on_workers(cluster, materialized, call).await
}

/// As `write_chunks`, but the cleanup of the write can wait for it.
#[task(crate = starling_runtime, json = false)]
fn upload_chunks(block: &AnyBlock, writer: &ChunkWriter, spans: &Spans, write: u64) -> Result<(), ArrayError> {
    let running = CurrentNode::get().map(|node| WriteRegistry::of(&node).begin(write)).transpose();
    let _running = running.map_err(|error| file_error(&writer.root, error.to_string()))?;
    writer.write(&block.0, spans)
}

/// Returns true if an array can be opened at this URL.
#[task(crate = starling_runtime, json = false)]
fn has_array(target: &str) -> Result<bool, ArrayError> {
    Ok(matches!(inspect_directory(target)?, ZarrNode::Array(_)))
}

/// Passes a block on if the old array is still there. No chunk has changed then, since the metadata is removed first.
#[task(crate = starling_runtime, json = false)]
fn check_block(block: &AnyBlock, target: &str) -> Result<AnyBlock, ArrayError> {
    if matches!(inspect_directory(target)?, ZarrNode::Array(_)) {
        return Ok(block.clone());
    }
    let reason = "a block was computed after the removal of the old array, from which it may be derived: this happens if \
                  a worker is lost during the uploads";
    Err(file_error(target, reason))
}

/// Returns true if [`fn@clear_store`] must run before the first upload.
#[task(crate = starling_runtime, json = false, module = "starling_arrays::files::zarr::write")]
fn check_store(target: &str, version: ZarrVersion, overwrite: bool) -> Result<bool, ArrayError> {
    // Consolidated metadata may describe an array that was removed, and would then apply to the new chunks.
    Ok(destination::check_destination(target, version, overwrite)? || consolidated::has_entries(target)?)
}

/// Removes an array or its remains, beginning with what lets readers open it.
#[task(crate = starling_runtime, json = false, module = "starling_arrays::files::zarr::write")]
fn clear_store(target: &str) -> Result<(), ArrayError> {
    remove_metadata(target)
        .map_err(|error| file_error(target, format!("files of the array may be left: {}", with_sources(&error))))?;
    let removed = consolidated::remove(target).and_then(|()| Ok(blobs::remove_folder(target)?));
    removed.map_err(|error| {
        let remains = match remote::below(target).as_deref() {
            Ok([]) => "no file is left".to_owned(),
            Ok(files @ [first, ..]) => {
                format!("{} files of an incomplete array are left (the first is {first})", files.len())
            }
            Err(_) => "files of an incomplete array may be left".to_owned(),
        };
        file_error(target, format!("{remains}: {}", with_sources(&error)))
    })
}

fn remove_metadata(target: &str) -> Result<(), ArrayError> {
    for name in ARRAY_FILES {
        let file = format!("{target}/{name}");
        if blobs::size(&file)?.is_none() {
            continue;
        }
        if blobs::names(target)?.is_empty() {
            return Err(file_error(target, "the old array cannot be replaced without the right to list its files"));
        }
        blobs::remove(&file)?;
    }
    Ok(())
}

/// The name under which the signature of `describe_store`, which nodes compare, refers to a metadata file.
type Described = MetadataFile;

/// Writes the metadata, which turns the chunks into an array.
#[task(crate = starling_runtime, json = false, module = "starling_arrays::files::zarr::write")]
fn describe_store(target: &str, files: Vec<Described>, version: ZarrVersion) -> Result<(), ArrayError> {
    let written = destination::write_groups(target, version).and_then(|()| destination::write_files(target, &files));
    // The chunks stay, since the store may have completed the array although its answer was an error.
    written.map_err(|error| {
        let remains = match remote::below(target).as_deref() {
            Ok(files @ [first, ..]) => describe_new_files(files.len(), first),
            _ => "its chunks may be left".to_owned(),
        };
        file_error(target, format!("the metadata cannot be written, and {remains}: {}", with_sources(&error)))
    })?;
    consolidated::update(target, version).map_err(|error| {
        let problem = "the new array is complete, but the consolidated metadata of its groups may lack it";
        file_error(target, format!("{problem}: {}", with_sources(&error)))
    })
}
