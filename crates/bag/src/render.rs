//! The sink that serializes a partition into the bytes of an output file.

use std::io::Write;

use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_runtime::task::items::{BlockBuilder, Buckets, Content, RawSink, Record, Row, Stop, decode};

use super::Json;
#[cfg(feature = "avro")]
use super::render_avro::AvroFile;
use super::source::cause;
use starling_files::input::{Compression, Packer, ReadError};

/// The largest size of an item in a block. Larger contents take several items.
const CHUNK_BYTES_MAX: usize = 1 << 30;

/// The format, compression and item type of a file to write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rendering {
    pub(crate) form: OutputFormat,
    pub(crate) compression: Compression,
    pub(crate) encoded_item: EncodedItem,
}

/// The format of a written file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum OutputFormat {
    /// Each item is a line of text.
    Text,
    /// Each item is a line of JSON.
    JsonLines,
    /// Each item is an Avro record with this schema.
    Avro { schema: String },
}

/// The type of items that reach the sink encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EncodedItem {
    Unknown,
    Text,
    TextCount,
    Json,
}

impl Rendering {
    /// The size of the schema in bytes.
    pub(crate) fn nbytes(&self) -> u64 {
        if let OutputFormat::Avro { schema } = &self.form { schema.len() as u64 } else { 0 }
    }

    /// The sink that builds the file's content.
    pub(crate) fn sink(&self) -> Result<Box<dyn RawSink>, ReadError> {
        let content = match &self.form {
            OutputFormat::Text => FileContent::Text(self.compression.pack()?),
            OutputFormat::JsonLines => FileContent::Json(self.compression.pack()?),
            #[cfg(feature = "avro")]
            OutputFormat::Avro { schema } => FileContent::Avro(AvroFile::new(schema, self.compression)?),
            #[cfg(not(feature = "avro"))]
            OutputFormat::Avro { .. } => {
                return Err(ReadError::NoFeature { what: "writing Avro".into(), feature: "avro" });
            }
        };
        Ok(Box::new(RenderSink { content, encoded_item: self.encoded_item, items: 0 }))
    }
}

enum FileContent {
    Text(Packer),
    Json(Packer),
    #[cfg(feature = "avro")]
    Avro(AvroFile),
}

struct RenderSink {
    content: FileContent,
    encoded_item: EncodedItem,
    items: u64,
}

fn write_error(format_name: &str, error: impl std::fmt::Display) -> Stop {
    FailureCause::Error { message: format!("an item cannot be written as {format_name}: {error}"), sources: Vec::new() }
        .into()
}

/// The error for items whose type the worker does not know.
fn untyped_error() -> Stop {
    FailureCause::Error {
        message:
            "workers do not know the items' type where the files are written: put a map(task!(|item: Item| item)) before this \
             step"
                .into(),
        sources: Vec::new(),
    }
    .into()
}

impl RenderSink {
    fn text(&mut self, line: &str) -> Result<(), Stop> {
        match &mut self.content {
            FileContent::Text(compressor) => {
                compressor
                    .write_all(line.as_bytes())
                    .and_then(|()| compressor.write_all(b"\n"))
                    .map_err(|e| write_error("text", e))?;
            }
            _ => return self.value(&line),
        }
        self.items += 1;
        Ok(())
    }

    fn value(&mut self, item: &dyn erased_serde::Serialize) -> Result<(), Stop> {
        match &mut self.content {
            FileContent::Json(compressor) => {
                let written = serde_json::to_writer(&mut *compressor, item).map_err(std::io::Error::from);
                written.and_then(|()| compressor.write_all(b"\n")).map_err(|error| write_error("JSON", error))?;
            }
            #[cfg(feature = "avro")]
            FileContent::Avro(file) => file.push(item).map_err(|error| write_error("Avro", error))?,
            FileContent::Text(_) => return Err(write_error("text", "it is not a string")),
        }
        self.items += 1;
        Ok(())
    }
}

impl RawSink for RenderSink {
    fn push_encoded(&mut self, item: &[u8]) -> Result<(), Stop> {
        match self.encoded_item {
            EncodedItem::Text => {
                let line: &str = postcard::from_bytes(item).map_err(|error| write_error("text", error))?;
                self.text(line)
            }
            EncodedItem::TextCount => self.value(&decode::<(String, u64)>(item)?),
            EncodedItem::Json => self.value(&decode::<Json>(item)?),
            EncodedItem::Unknown => Err(untyped_error()),
        }
    }

    fn push_line(&mut self, line: &str) -> Result<(), Stop> {
        self.text(line)
    }

    fn push_row(&mut self, _: &Row<'_>) -> Result<(), Stop> {
        Err(untyped_error())
    }

    fn push_record(&mut self, record: &Record<'_>) -> Result<(), Stop> {
        match (&mut self.content, record.content) {
            // The record's type is not known, but it is JSON already.
            (FileContent::Json(_), Content::Json(_)) if !record.errors_as_items => {
                let value: serde_json::Value = record.take().map_err(|message| Stop::BadRecord(message.into()))?;
                self.value(&value)
            }
            _ => Err(untyped_error()),
        }
    }

    fn wants_values(&self) -> bool {
        !matches!(self.content, FileContent::Text(_))
    }

    fn push_serialize(&mut self, item: &dyn erased_serde::Serialize) -> Result<(), Stop> {
        self.value(item)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        let write_error = |error: std::io::Error| FailureCause::Codec {
            message: format!("cannot compress the file's content: {error}"),
        };
        let bytes = match self.content {
            FileContent::Text(compressor) | FileContent::Json(compressor) => {
                compressor.finish().map_err(write_error)?
            }
            #[cfg(feature = "avro")]
            FileContent::Avro(file) => file.finish().map_err(|error| cause(&error))?,
        };
        let mut block = BlockBuilder::default();
        block.push_value(&self.items)?;
        bytes.chunks(CHUNK_BYTES_MAX).try_for_each(|chunk| block.push(chunk))?;
        Ok(Buckets::one(block.finish()))
    }
}

/// The number of items in a rendered partition, and the content of its file.
pub(crate) fn decode_rendered(output: &Buckets) -> Result<(u64, Vec<u8>), String> {
    let bucket = output.0.first().ok_or("its content is empty")?;
    let mut chunks = bucket.items.items().map_err(|error| error.to_string())?;
    let count = chunks.next().ok_or("its content is empty")?;
    let count = decode(count).map_err(|error| error.to_string())?;
    Ok((count, chunks.collect::<Vec<_>>().concat()))
}

/// Makes the sink. An error becomes the task's failure, with the same text as at the client.
pub(crate) fn render_sink(rendering: &Rendering) -> Result<Box<dyn RawSink>, FailureCause> {
    rendering.sink().map_err(|error| cause(&error))
}
