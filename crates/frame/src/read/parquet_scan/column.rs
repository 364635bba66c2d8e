//! Reads one column of a row group, a window of rows at a time. Pages that no window needs are not decompressed.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{Array, ArrayRef, NullBufferBuilder, UInt32Array, new_empty_array};
use datafusion::arrow::buffer::{BooleanBuffer, NullBuffer};
use datafusion::arrow::compute::{concat, take};
use datafusion::arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::parquet::basic::Encoding;
use datafusion::parquet::column::page::{Page, PageReader};

use super::plain::{PhysicalLayout, PlainValues, convert_integers};
use super::rle::RleDecoder;
use super::unsupported_error;

/// The decoded values of a column in one window of rows.
pub(super) struct WindowValues {
    /// Values as the file stores them, without NULLs.
    values: ArrayRef,
    /// For each row the index of its value, or NULL; `None` if each row has the value with its own index.
    indices: Option<UInt32Array>,
    /// True if the values are the dictionary of the row group.
    is_dictionary_encoded: bool,
    data_type: DataType,
}

impl WindowValues {
    /// The values of these rows of the window, or of all.
    pub(super) fn of(&self, rows: Option<&UInt32Array>) -> Result<ArrayRef> {
        let values = match (&self.indices, rows) {
            (None, None) => Arc::clone(&self.values),
            (Some(indices), None) | (None, Some(indices)) => take(&self.values, indices, None)?,
            (Some(indices), Some(rows)) => take(&self.values, &take(indices, rows, None)?, None)?,
        };
        Ok(convert_integers(values, &self.data_type))
    }

    /// The key of each row and the size of the dictionary, if all rows have keys. Each key is less than that size.
    pub(super) fn keys(&self) -> Option<(&UInt32Array, usize)> {
        self.indices.as_ref().filter(|_| self.is_dictionary_encoded).map(|keys| (keys, self.values.len()))
    }

    /// The dictionary that the [`keys`](WindowValues::keys) index.
    pub(super) fn dictionary(&self) -> ArrayRef {
        convert_integers(Arc::clone(&self.values), &self.data_type)
    }
}

/// Reads windows of rows in ascending order.
pub(super) struct ColumnReader {
    pages: Box<dyn PageReader>,
    layout: PhysicalLayout,
    data_type: DataType,
    /// True if the pages have definition levels.
    is_optional: bool,
    dictionary: Option<ArrayRef>,
    /// The partly read page that contains row `position`, if any.
    page: Option<DataPage>,
    position: usize,
}

/// The rows of a page that were not read yet.
struct DataPage {
    rows: usize,
    /// 1 for each row with a value, and 0 for NULL.
    definition_levels: Option<RleDecoder>,
    values: PageValues,
}

enum PageValues {
    Keys(RleDecoder),
    Plain(PlainValues),
}

impl ColumnReader {
    pub(super) fn new(
        pages: Box<dyn PageReader>,
        layout: PhysicalLayout,
        data_type: DataType,
        is_optional: bool,
    ) -> Self {
        ColumnReader { pages, layout, data_type, is_optional, dictionary: None, page: None, position: 0 }
    }

    pub(super) fn read(&mut self, rows: Range<usize>) -> Result<WindowValues> {
        self.skip_to(rows.start)?;
        let mut nulls = NullBufferBuilder::new(rows.len());
        let (mut keys, mut plain) = (Vec::new(), Vec::new());
        while self.position < rows.end {
            let mut page = self.page()?;
            let count = page.rows.min(rows.end - self.position);
            let non_null_count = page.read_levels(count, &mut nulls)?;
            match &mut page.values {
                PageValues::Keys(_) if !plain.is_empty() => {
                    return Err(unsupported_error("dictionary indices after plain values"));
                }
                PageValues::Keys(decoder) => {
                    let before = keys.len();
                    keys.reserve_exact(rows.len() - before);
                    keys.resize(before + non_null_count, 0);
                    decoder.read(&mut keys[before..])?;
                }
                PageValues::Plain(values) => plain.push(values.read(&self.layout, non_null_count)?),
            }
            self.advance(page, count);
        }
        self.window_values(keys, plain, nulls.finish())
    }

    /// Assembles a window from dictionary keys, followed by plain values if the writer fell back to plain encoding.
    fn window_values(
        &self,
        keys: Vec<u32>,
        mut plain: Vec<ArrayRef>,
        nulls: Option<NullBuffer>,
    ) -> Result<WindowValues> {
        let data_type = self.data_type.clone();
        let dictionary = self.dictionary.clone().unwrap_or_else(|| new_empty_array(&data_type));
        let size = u32::try_from(dictionary.len()).unwrap_or(u32::MAX);
        // Branch-free, so that it is vectorized.
        if keys.iter().fold(false, |is_out_of_range, key| is_out_of_range | (*key >= size)) {
            return Err(unsupported_error("an index that the dictionary does not have"));
        }
        if plain.is_empty() {
            return Ok(WindowValues {
                values: dictionary,
                indices: Some(insert_nulls(keys, nulls)),
                is_dictionary_encoded: true,
                data_type,
            });
        }
        if !keys.is_empty() {
            plain.insert(0, take(&dictionary, &UInt32Array::from(keys), None)?);
        }
        let values = concat(&plain.iter().map(AsRef::as_ref).collect::<Vec<_>>())?;
        let indices = nulls.map(|nulls| insert_nulls((0..values.len() as u32).collect(), Some(nulls)));
        Ok(WindowValues { values, indices, is_dictionary_encoded: false, data_type })
    }

    fn skip_to(&mut self, row: usize) -> Result<()> {
        while self.position < row {
            if self.page.is_none()
                && let Some(rows) = self.pages.peek_next_page()?.and_then(|page| page.num_rows.or(page.num_levels))
                && rows <= row - self.position
            {
                self.pages.skip_next_page()?;
                self.position += rows;
                continue;
            }
            let Some(mut page) = self.next_page()? else { continue };
            let count = page.rows.min(row - self.position);
            if count < page.rows {
                let non_null_count = page.read_levels(count, &mut NullBufferBuilder::new(count))?;
                match &mut page.values {
                    PageValues::Keys(decoder) => decoder.skip(non_null_count)?,
                    PageValues::Plain(values) => values.skip(&self.layout, non_null_count)?,
                }
                self.page = Some(page);
            }
            self.position += count;
        }
        Ok(())
    }

    /// Advances by `count` rows, and keeps the page if it has more.
    fn advance(&mut self, page: DataPage, count: usize) {
        self.position += count;
        self.page = Some(page).filter(|page| page.rows > 0);
    }

    fn page(&mut self) -> Result<DataPage> {
        loop {
            if let Some(page) = self.next_page()? {
                return Ok(page);
            }
        }
    }

    /// Returns the partly read page, or the next one. `None` if that was the dictionary page.
    fn next_page(&mut self) -> Result<Option<DataPage>> {
        if let Some(page) = self.page.take() {
            return Ok(Some(page));
        }
        match self.pages.get_next_page()?.ok_or_else(|| unsupported_error("a column with too few rows"))? {
            Page::DictionaryPage {
                buf, num_values, encoding: Encoding::PLAIN | Encoding::PLAIN_DICTIONARY, ..
            } if self.dictionary.is_none() => {
                self.dictionary = Some(PlainValues::new(buf).read(&self.layout, num_values as usize)?);
                Ok(None)
            }
            Page::DataPage { buf, num_values, encoding, .. } if !self.is_optional => {
                DataPage::new(num_values, None, buf, encoding).map(Some)
            }
            Page::DataPage { mut buf, num_values, encoding, def_level_encoding: Encoding::RLE, .. } => {
                let length = split_prefix(&mut buf, 4)?.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
                let levels = split_prefix(&mut buf, length)?;
                DataPage::new(num_values, Some(levels), buf, encoding).map(Some)
            }
            Page::DataPageV2 { mut buf, num_values, encoding, def_levels_byte_len, rep_levels_byte_len, .. } => {
                split_prefix(&mut buf, rep_levels_byte_len)?;
                let levels = split_prefix(&mut buf, def_levels_byte_len)?;
                DataPage::new(num_values, self.is_optional.then_some(levels), buf, encoding).map(Some)
            }
            _ => Err(unsupported_error("this page type")),
        }
    }
}

impl DataPage {
    fn new(rows: u32, definition_levels: Option<Bytes>, mut bytes: Bytes, encoding: Encoding) -> Result<DataPage> {
        let values = match encoding {
            Encoding::PLAIN => PageValues::Plain(PlainValues::new(bytes)),
            Encoding::PLAIN_DICTIONARY | Encoding::RLE_DICTIONARY => {
                let width = split_prefix(&mut bytes, 1)?[0];
                PageValues::Keys(RleDecoder::new(bytes, width)?)
            }
            other => return Err(unsupported_error(format_args!("the encoding {other}"))),
        };
        Ok(DataPage {
            rows: rows as usize,
            definition_levels: definition_levels.map(|levels| RleDecoder::new(levels, 1)).transpose()?,
            values,
        })
    }

    /// Consumes the definition levels of `count` rows, and returns the number of non-null rows.
    fn read_levels(&mut self, count: usize, nulls: &mut NullBufferBuilder) -> Result<usize> {
        self.rows -= count;
        if let Some(decoder) = self.definition_levels.as_mut().filter(|_| count > 0)
            && !decoder.skip_run_of(1, count)?
        {
            let mut levels = vec![0; count];
            decoder.read(&mut levels)?;
            if levels.iter().fold(0, |all, level| all | level) > 1 {
                return Err(unsupported_error("a definition level of more than one bit"));
            }
            let validity = NullBuffer::new(BooleanBuffer::collect_bool(count, |row| levels[row] == 1));
            nulls.append_buffer(&validity);
            return Ok(count - validity.null_count());
        }
        nulls.append_n_non_nulls(count);
        Ok(count)
    }
}

/// Splits off the first `count` bytes.
fn split_prefix(bytes: &mut Bytes, count: u32) -> Result<Bytes> {
    let count = count as usize;
    if count <= bytes.len() { Ok(bytes.split_to(count)) } else { Err(unsupported_error("a truncated page")) }
}

/// Scatters `values` to the non-null rows, in order.
fn insert_nulls(values: Vec<u32>, nulls: Option<NullBuffer>) -> UInt32Array {
    let Some(nulls) = nulls else { return values.into() };
    let mut scattered = vec![0; nulls.len()];
    for (row, number) in nulls.valid_indices().zip(values) {
        scattered[row] = number;
    }
    UInt32Array::new(scattered.into(), Some(nulls))
}
