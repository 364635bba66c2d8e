//! Writing bags to files, one file per partition.

use std::any::TypeId;

use starling_client::Retries;
use starling_runtime::value::Data;

use super::plan::StageEnd;
use super::render::{EncodedItem, OutputFormat, Rendering};
use super::targets::{OutputCommit, Targets, WrittenFile};
use super::{Bag, BagError, Json};
use starling_files::input::{Compression, ReadError};
use starling_files::output_commit::WriteError;

/// The maximum number of attempts at a write whose files are lost with their nodes before the commit.
const WRITE_ATTEMPTS_MAX: usize = 3;

/// Options for writing files.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// The compression of the files. By default it depends on the path: `out/*.txt.gz` means gzip, a directory means
    /// none. In Avro files the blocks are compressed, with deflate for [`Gzip`](Compression::Gzip).
    pub compression: Compression,
}

impl Bag<String> {
    /// Writes the items as lines of text, one file per partition. `path` is a directory, or has one `*` in its last
    /// part, which the partition's number replaces. It may be a URL in S3, GCS, Azure or HDFS with the feature
    /// `object-store`. Missing directories are created. A newline in an item is written as it is.
    ///
    /// Files of the same names are replaced. Other files of an earlier run would be read together with the new ones. If
    /// there are any, the call fails before anything is computed, unless [`replace_files`](Bag::replace_files) allows
    /// to replace them.
    ///
    /// After a failure, each file is the old one or the whole new one, and the error counts the new files that stay. On
    /// disks the files are renamed into place once all are complete. In an object store each file appears as soon as it
    /// is complete. Other old files are removed last. A local file is on the node whose worker wrote it, which the
    /// result names.
    ///
    /// # Errors
    /// [`BagError::Read`] if `path` cannot take a file for each partition, holds files that would be read with the new
    /// ones, or names a compression that this binary lacks. Otherwise the failure of a task, such as one that cannot
    /// write.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # async fn run(lines: Bag<String>) -> Result<(), starling_bag::BagError> {
    /// let files = lines.to_text_files("out/*.txt.gz", Default::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn to_text_files(&self, path: &str, options: WriteOptions) -> Result<Vec<WrittenFile>, BagError> {
        self.to_files(path, ".txt", OutputFormat::Text, options.compression.of(path)).await
    }
}

impl<T> Bag<T> {
    /// Lets the next [`to_text_files`](Bag::to_text_files), [`to_json_lines`](Bag::to_json_lines) or
    /// [`to_avro`](Bag::to_avro) replace all files that earlier runs of a bag wrote to the same place, even if there
    /// are more of them. Files that no bag wrote stay.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # async fn run(lines: Bag<String>) -> Result<(), starling_bag::BagError> {
    /// lines.replace_files().to_text_files("out/*.txt", Default::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn replace_files(self) -> Bag<T> {
        Bag { replaces_files: true, ..self }
    }
}

impl<T: Data> Bag<T> {
    /// Writes each item as a line of JSON, to files as in [`to_text_files`](Bag::to_text_files).
    ///
    /// Workers must know the items' type to write them. So the items must come from a closure, unless they are strings,
    /// strings with counts, or [`Json`]. After [`persist`](Bag::persist) they need a closure again:
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # async fn run(lengths: starling_bag::Bag<u64>) -> Result<(), starling_bag::BagError> {
    /// let kept = lengths.persist().await?;
    /// kept.map(task!(|length: u64| length)).to_json_lines("out/*.jsonl", Default::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`to_text_files`](Bag::to_text_files), and [`BagError::Untyped`] for items without a closure, before
    /// anything is computed.
    pub async fn to_json_lines(&self, path: &str, options: WriteOptions) -> Result<Vec<WrittenFile>, BagError> {
        self.to_files(path, ".jsonl", OutputFormat::JsonLines, options.compression.of(path)).await
    }

    /// Writes the items as records of Avro files with this schema (JSON), to files as in
    /// [`to_text_files`](Bag::to_text_files). The items must come from a closure, as for
    /// [`to_json_lines`](Bag::to_json_lines). Needs the feature `avro`.
    ///
    /// # Errors
    /// Those of [`to_json_lines`](Bag::to_json_lines), and an error if the schema is invalid or an item does not fit
    /// it.
    pub async fn to_avro(&self, path: &str, schema: &str, options: WriteOptions) -> Result<Vec<WrittenFile>, BagError> {
        let form = OutputFormat::Avro { schema: schema.to_owned() };
        let rendering =
            Rendering { form: form.clone(), compression: options.compression, encoded_item: EncodedItem::Unknown };
        // This checks the schema before anything is computed.
        rendering.sink()?;
        self.to_files(path, ".avro", form, options.compression).await
    }

    async fn to_files(
        &self,
        path: &str,
        extension: &str,
        form: OutputFormat,
        compression: Compression,
    ) -> Result<Vec<WrittenFile>, BagError> {
        let encoded_item = encoding_of::<T>();
        if encoded_item == EncodedItem::Unknown && self.plan.ends_in_encoded_items() {
            return Err(BagError::Untyped);
        }
        let compression_extension =
            if matches!(form, OutputFormat::Avro { .. }) { "" } else { compression.extension() };
        let targets = Targets::new(path, &format!("{extension}{compression_extension}"))?;
        let rendering = Rendering { form, compression, encoded_item };
        rendering.sink()?;
        let end = StageEnd::Render(rendering);
        let previous = targets.check_existing_files(self).await?;
        let mut commit = OutputCommit::new(&self.cluster, &targets, previous);
        self.write_partitions(path, &end, &mut commit).await.map_err(|error| commit.with_new_files(error))
    }

    async fn write_partitions(
        &self,
        path: &str,
        end: &StageEnd,
        commit: &mut OutputCommit<'_>,
    ) -> Result<Vec<WrittenFile>, BagError> {
        let (mut retries, mut write_attempts) = (Retries::default(), 1);
        loop {
            let outputs = self.submit_partitions(end).await?;
            match commit.write(outputs).await {
                Err(error) if retries.should_retry(&error) => {}
                Err(error) => return Err(error.into()),
                Ok((files, 0)) => return Ok(files),
                Ok((_, lost)) if write_attempts == WRITE_ATTEMPTS_MAX => {
                    let source = std::io::Error::other(WriteError::Lost { files: lost });
                    return Err(ReadError::Write { path: path.to_owned(), source }.into());
                }
                Ok((_, lost)) => {
                    tracing::warn!(path, lost, "files were lost with their nodes: all partitions are written again");
                    write_attempts += 1;
                }
            }
        }
    }
}

/// The type of the items, if workers can know it without a closure.
fn encoding_of<T: 'static>() -> EncodedItem {
    let item = TypeId::of::<T>();
    if item == TypeId::of::<String>() {
        EncodedItem::Text
    } else if item == TypeId::of::<(String, u64)>() {
        EncodedItem::TextCount
    } else if item == TypeId::of::<Json>() {
        EncodedItem::Json
    } else {
        EncodedItem::Unknown
    }
}
