//! Validates the file sizes in a table's log. A scan needs the exact size to locate a file's footer.

use datafusion::catalog::Session;
use datafusion::error::Result;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use starling_lake::{DataFile, LakeError, LakeFormat, SnapshotFiles};

use super::{LakeTable, lake_error};
use crate::exec::mesh_exec::MeshSession;
use crate::read::tables::locations::display_location;
use crate::read::tables::schema_inference::FILE_CONCURRENCY;

/// The number of files that are looked up in a store, where each needs a request. If one differs, all are looked up.
const SAMPLED_FILES: usize = 16;

impl LakeTable {
    /// Corrects the sizes of an Iceberg table and refuses wrong ones of Delta Lake, as PyIceberg and delta-rs do.
    pub(super) async fn check_sizes(&self, state: &dyn Session, files: &mut SnapshotFiles) -> Result<()> {
        let mut all_files: Vec<&mut DataFile> = files.data.iter_mut().collect();
        for deletes in &mut files.equality_deletes {
            all_files.extend(&mut deletes.files);
        }
        let paths: Vec<Path> = all_files.iter().map(|file| file.path.clone()).collect();
        let session = state.config().get_extension::<MeshSession>().filter(|_| self.url.scheme() == "file");
        let metas: Vec<ObjectMeta> = match &session {
            Some(session) => session.files.find_each(paths).await?.into_iter().map(|(meta, _)| meta).collect(),
            None => {
                let store = state.runtime_env().object_store(&self.url)?;
                let step = paths.len().div_ceil(SAMPLED_FILES).max(1);
                let sample = look_up(&*store, paths.iter().step_by(step).cloned().collect()).await?;
                if sample.iter().zip(all_files.iter().step_by(step)).all(|(meta, file)| meta.size == file.size) {
                    return Ok(());
                }
                look_up(&*store, paths).await?
            }
        };
        for (file, meta) in all_files.into_iter().zip(metas) {
            file.modified = session.is_some().then(|| meta.last_modified.into());
            if meta.size == file.size {
                continue;
            }
            if self.format == LakeFormat::Delta {
                let path = display_location(&self.url, &file.path);
                let problem = format!("{path} has {} bytes, but the log says {}: restore it", meta.size, file.size);
                return Err(lake_error(self.format, &self.url, LakeError::Damaged(problem)));
            }
            // The file may have been rewritten, so only its footer knows the number of rows.
            (file.size, file.rows) = (meta.size, None);
        }
        Ok(())
    }
}

async fn look_up(store: &dyn ObjectStore, paths: Vec<Path>) -> Result<Vec<ObjectMeta>> {
    let mut lookups = Vec::with_capacity(paths.len());
    for path in paths {
        lookups.push(async move { store.head(&path).await }.boxed());
    }
    Ok(stream::iter(lookups).buffered(FILE_CONCURRENCY).try_collect().await?)
}
