//! Finds the faults of Arrow and Avro files, whose decoders read synchronously.

use std::io::{self, BufReader, Cursor, Read, Seek, SeekFrom};
use std::panic::{AssertUnwindSafe, catch_unwind};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::ipc::reader::{FileReader, StreamReader};
use datafusion::arrow_avro::reader::ReaderBuilder;
use datafusion::error::Result;
use object_store::{GetResult, GetResultPayload};
use starling_runtime::executor::Cancellation;

use super::{PANIC_MESSAGE, decoder_fault};

/// The first bytes of Arrow's file format. Its stream format has none.
const ARROW_MAGIC: &[u8; 6] = b"ARROW1";

trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

/// A file that keeps its own error, which a decoder would report like one of the content.
pub(super) struct WatchedFile {
    file: Box<dyn ReadSeek>,
    read_error: Option<io::Error>,
}

impl Read for WatchedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).map_err(|error| {
            let kind = error.kind();
            if kind != io::ErrorKind::Interrupted {
                self.read_error = Some(error);
            }
            kind.into()
        })
    }
}

impl Seek for WatchedFile {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}

/// The fault that `decode` finds in a file. An object of a store is held in memory meanwhile.
pub(super) async fn find_fault(
    response: GetResult,
    format: &str,
    decode: fn(&mut WatchedFile) -> Result<(), ArrowError>,
) -> Result<Option<String>> {
    let file: Box<dyn ReadSeek> = match response.payload {
        GetResultPayload::File(file, _) => Box::new(file),
        GetResultPayload::Stream(_) => Box::new(Cursor::new(response.bytes().await?)),
    };
    let mut file = WatchedFile { file, read_error: None };
    let outcome = catch_unwind(AssertUnwindSafe(|| decode(&mut file)));
    if let Some(error) = file.read_error {
        return Err(error.into());
    }
    Ok(match outcome {
        Ok(Ok(())) => None,
        Ok(Err(error)) => decoder_fault(format, &error.to_string()),
        Err(_) => decoder_fault(format, PANIC_MESSAGE),
    })
}

pub(super) fn decode_arrow(file: &mut WatchedFile) -> Result<(), ArrowError> {
    let mut magic = [0; ARROW_MAGIC.len()];
    file.read_exact(&mut magic)?;
    file.rewind()?;
    if magic == *ARROW_MAGIC {
        drain(FileReader::try_new_buffered(file, None)?)
    } else {
        drain(StreamReader::try_new_buffered(file, None)?)
    }
}

pub(super) fn decode_avro(file: &mut WatchedFile) -> Result<(), ArrowError> {
    let reader = ReaderBuilder::new().build(BufReader::new(&mut *file))?;
    let marker = reader.avro_header().sync();
    drain(reader)?;
    // The reader ignores an incomplete last block. The header and each complete block end with the marker.
    let mut last_bytes = [0; 16];
    file.seek(SeekFrom::End(-16))?;
    file.read_exact(&mut last_bytes)?;
    if last_bytes != marker {
        return Err(ArrowError::AvroError("the file ends within a block".to_owned()));
    }
    Ok(())
}

fn drain(batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>) -> Result<(), ArrowError> {
    let cancellation = Cancellation::current();
    batches.take_while(|_| !cancellation.is_cancelled()).try_for_each(|batch| batch.map(drop))
}
