//! Reads one partition of a file and pushes its items to a sink.

use std::io::BufReader;

use starling_core::failure::FailureCause;
use starling_runtime::executor::{Cancellation, stop_if_cancelled};
use starling_runtime::task::items::{Cell, Content, RawSink, Record, RecordPosition, Stop, encode_to};

use super::{BadRecordPolicy, FileRange, SourceFormat, Span, TextErrors, xml};
use crate::csv_files::{BYTE_ORDER_MARK, CsvError};
use starling_files::csv_parse::{DialectOptions, RecordFault};
use starling_files::input::{LineRead, LineReader, ReadError};

const JSON_ERROR_HINT: &str = "; correct the line, or set JsonOptions::errors to JsonErrors::Skip to leave such \
                               lines out, or keep them by read_json_lines_kept; a file that is one array is read by \
                               read_json_array";

/// The reason why reading stopped early.
pub(super) enum FeedError {
    /// The file cannot be read.
    Read(ReadError),
    /// The sink stopped it.
    Stop(Stop),
}

impl From<ReadError> for FeedError {
    fn from(error: ReadError) -> FeedError {
        FeedError::Read(error)
    }
}

impl From<CsvError> for FeedError {
    fn from(error: CsvError) -> FeedError {
        FeedError::Read(error.into())
    }
}

impl From<Stop> for FeedError {
    fn from(stop: Stop) -> FeedError {
        FeedError::Stop(stop)
    }
}

impl From<FailureCause> for FeedError {
    fn from(cause: FailureCause) -> FeedError {
        FeedError::Stop(cause.into())
    }
}

/// The number of skipped records in a partition, and a description of the first.
#[derive(Default)]
pub(crate) struct SkippedRecords {
    count: u64,
    first: String,
}

impl SkippedRecords {
    pub(crate) fn add(&mut self, first: impl FnOnce() -> String) {
        if self.count == 0 {
            self.first = first();
        }
        self.count += 1;
    }

    pub(crate) fn log(&self, path: &str) {
        if self.count > 0 {
            tracing::warn!(path, skipped = self.count, first = self.first, "bad records of a file were skipped");
        }
    }
}

impl FileRange {
    /// Pushes each item to `sink`.
    pub(crate) fn feed(&self, sink: &mut dyn RawSink) -> Result<(), FailureCause> {
        let result = match &self.reading.format {
            SourceFormat::Text { not_utf8, with_path } => self.feed_text(sink, *not_utf8, *with_path),
            SourceFormat::JsonLines => self.feed_json(sink),
            SourceFormat::XmlRows { element } => self.feed_xml(sink, element),
            SourceFormat::Csv { missing_columns } => self.feed_csv(sink, *missing_columns, &DialectOptions::default()),
            SourceFormat::CsvAs { missing_columns, given } => self.feed_csv(sink, *missing_columns, given),
            SourceFormat::Avro => self.feed_avro(sink),
            SourceFormat::Parquet => self.feed_parquet(sink),
            SourceFormat::JsonArray => super::array::feed(self, sink),
        };
        match result {
            // The items are valid only if the file was not modified during the read.
            Ok(()) => self.file.check().map_err(|error| cause(&error)),
            Err(FeedError::Stop(Stop::LimitReached)) => Ok(()),
            Err(FeedError::Stop(Stop::Failed(cause))) => Err(*cause),
            Err(FeedError::Stop(Stop::BadRecord(message))) => Err(FailureCause::Codec { message: message.into() }),
            // If the file has changed meanwhile, that is the cause of any other error.
            Err(FeedError::Read(error)) => Err(cause(&self.file.check().err().unwrap_or(error))),
        }
    }

    fn feed_text(&self, sink: &mut dyn RawSink, not_utf8: TextErrors, with_path: bool) -> Result<(), FeedError> {
        let mut skipped = SkippedRecords::default();
        let mut scratch = Vec::new();
        let mut push = |line: &str| {
            if !with_path {
                return sink.push_line(line);
            }
            scratch.clear();
            encode_to(&(line, self.file.path()), &mut scratch)?;
            sink.push_encoded(&scratch)
        };
        self.for_each_line(|offset, line| match (std::str::from_utf8(line), not_utf8) {
            (Ok(text), _) => Ok(push(text)?),
            (Err(error), TextErrors::Fail) => {
                let offset = offset + error.valid_up_to() as u64;
                Err(ReadError::NotUtf8 { path: self.file.path().to_owned(), line: self.line_of(offset), offset }.into())
            }
            (Err(_), TextErrors::Lossy) => Ok(push(&String::from_utf8_lossy(line))?),
            (Err(_), TextErrors::Skip) => {
                skipped.add(|| format!("byte {offset}"));
                Ok(())
            }
        })?;
        skipped.log(self.file.path());
        Ok(())
    }

    fn feed_json(&self, sink: &mut dyn RawSink) -> Result<(), FeedError> {
        let mut skipped = SkippedRecords::default();
        self.for_each_line(|offset, line| {
            if line.iter().all(u8::is_ascii_whitespace) {
                return Ok(());
            }
            let record = self.record(Content::Json(line), RecordPosition::Byte(offset));
            match sink.push_record(&record) {
                Err(Stop::BadRecord(message)) if self.reading.on_bad_record == BadRecordPolicy::Skip => {
                    skipped.add(|| format!("byte {offset}: {message}"));
                    Ok(())
                }
                outcome => self.check_record(outcome, &record, JSON_ERROR_HINT),
            }
        })?;
        skipped.log(self.file.path());
        Ok(())
    }

    fn feed_xml(&self, sink: &mut dyn RawSink, element: &str) -> Result<(), FeedError> {
        self.for_each_line(|offset, line| {
            let row = xml::row(line, element, self.reading.wanted.as_deref());
            let row = row.map_err(|message| self.record_error(RecordPosition::Byte(offset), message, ""))?;
            row.map_or(Ok(()), |row| self.push_cell(sink, &row, RecordPosition::Byte(offset)))
        })
    }

    fn record<'a>(&'a self, content: Content<'a>, place: RecordPosition) -> Record<'a> {
        Record {
            content,
            errors_as_items: self.reading.on_bad_record == BadRecordPolicy::Keep,
            path: self.file.path(),
            place,
        }
    }

    pub(super) fn push_cell(
        &self,
        sink: &mut dyn RawSink,
        cell: &Cell,
        place: RecordPosition,
    ) -> Result<(), FeedError> {
        stop_if_cancelled();
        let record = self.record(Content::Cell(cell), place);
        self.check_record(sink.push_record(&record), &record, "")
    }

    fn check_record(
        &self,
        outcome: Result<(), Stop>,
        record: &Record<'_>,
        remedy: &'static str,
    ) -> Result<(), FeedError> {
        match outcome {
            Err(Stop::BadRecord(message)) => Err(self.record_error(record.place, message.into(), remedy).into()),
            outcome => Ok(outcome?),
        }
    }

    /// Builds the error for a bad record at `place`.
    pub(super) fn record_error(&self, place: RecordPosition, message: String, remedy: &'static str) -> ReadError {
        let line = match place {
            RecordPosition::Byte(offset) => self.line_of(offset),
            RecordPosition::Row(_) => String::new(),
        };
        let place = line.strip_suffix(", ").map_or_else(|| place.to_string(), str::to_owned);
        ReadError::Record { path: self.file.path().to_owned(), place, message, remedy }
    }

    fn line_of(&self, offset: u64) -> String {
        self.file.line_of(self.reading.compression_of(&self.file), offset)
    }

    /// Calls `on_line` with each line's offset and bytes, without the line terminator.
    fn for_each_line(&self, mut on_line: impl FnMut(u64, &[u8]) -> Result<(), FeedError>) -> Result<(), FeedError> {
        let compression = self.reading.compression_of(&self.file);
        let limit = self.reading.line_bytes_max;
        let io = |source| self.file.io_error(compression, source);
        let (mut lines, end) = match self.span {
            Span::Bytes { start, end } => {
                // The byte before the range shows if a line starts with the range.
                let previous_byte = start.saturating_sub(1);
                let mut lines = LineReader::new(self.file.open(previous_byte, end)?, previous_byte, limit);
                if start > 0 {
                    // If no line starts in this range, the search for a newline may stop at its end.
                    lines.skip_line(end).map_err(io)?;
                }
                (lines, end)
            }
            Span::Whole | Span::RowGroup { .. } => {
                (LineReader::new(self.file.unpacked(compression)?, 0, limit), u64::MAX)
            }
        };
        let cancellation = Cancellation::current();
        while lines.at() < end {
            cancellation.stop_if_cancelled();
            match lines.next().map_err(io)? {
                LineRead::Whole(0, line) if !matches!(self.reading.format, SourceFormat::Text { .. }) => {
                    on_line(0, line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line))?;
                }
                LineRead::Whole(offset, line) => on_line(offset, line)?,
                LineRead::TooLong(offset) => {
                    let path = self.file.path().to_owned();
                    return Err(ReadError::LongLine { path, line: self.line_of(offset), offset, limit }.into());
                }
                LineRead::End if end == u64::MAX => break,
                LineRead::End => return Err(CsvError::Changed { path: self.file.path().to_owned() }.into()),
            }
        }
        Ok(())
    }

    fn feed_csv(
        &self,
        sink: &mut dyn RawSink,
        missing_columns: bool,
        options: &DialectOptions,
    ) -> Result<(), FeedError> {
        let compression = self.reading.compression_of(&self.file);
        let input = BufReader::with_capacity(1 << 18, self.file.unpacked(compression)?);
        let wanted = self.reading.wanted.as_deref();
        let mut skipped = SkippedRecords::default();
        let push = |offset, cell: Result<Cell, String>| -> Result<(), FeedError> {
            stop_if_cancelled();
            let place = RecordPosition::Byte(offset);
            let push_result = match &cell {
                Ok(cell) => sink.push_record(&self.record(Content::Cell(cell), place)),
                Err(message) => Err(Stop::BadRecord(message.as_str().into())),
            };
            match push_result {
                Err(Stop::BadRecord(message)) if options.skips_bad_rows => {
                    skipped.add(|| format!("byte {offset}: {message}"));
                    Ok(())
                }
                Err(Stop::BadRecord(message)) => Err(self.record_error(place, message.into(), "").into()),
                outcome => Ok(outcome?),
            }
        };
        let result = super::csv::feed(self.file.path(), input, wanted, missing_columns, options, push);
        skipped.log(self.file.path());
        let line_at = |offset| {
            let line = self.line_of(offset);
            line.trim_start_matches("line ").trim_end_matches(", ").parse().unwrap_or(0)
        };
        result.map_err(|csv_error| match csv_error {
            super::csv::CsvFeedError::Malformed(malformed) => match malformed.fault {
                RecordFault::Io(source) => self.file.io_error(compression, source).into(),
                _ => CsvError::malformed(self.file.path(), malformed, line_at).into(),
            },
            super::csv::CsvFeedError::NotUtf8(offset) => {
                CsvError::NotUtf8 { path: self.file.path().to_owned(), line: line_at(offset) }.into()
            }
            super::csv::CsvFeedError::Other(csv_error) => csv_error,
        })
    }

    #[cfg(feature = "avro")]
    fn feed_avro(&self, sink: &mut dyn RawSink) -> Result<(), FeedError> {
        super::avro::feed(self, sink)
    }

    #[cfg(not(feature = "avro"))]
    fn feed_avro(&self, _: &mut dyn RawSink) -> Result<(), FeedError> {
        let what = format!("reading {} as Avro", self.file.path());
        Err(ReadError::NoFeature { what, feature: "avro" }.into())
    }

    #[cfg(feature = "parquet")]
    fn feed_parquet(&self, sink: &mut dyn RawSink) -> Result<(), FeedError> {
        super::parquet::feed(self, sink)
    }

    #[cfg(not(feature = "parquet"))]
    fn feed_parquet(&self, _: &mut dyn RawSink) -> Result<(), FeedError> {
        let what = format!("reading {} as Parquet", self.file.path());
        Err(ReadError::NoFeature { what, feature: "parquet" }.into())
    }
}

/// Converts an error to a task's failure.
pub(crate) fn cause(error: &ReadError) -> FailureCause {
    let source = std::error::Error::source(error).map(ToString::to_string);
    FailureCause::Error { message: error.to_string(), sources: source.into_iter().collect() }
}
