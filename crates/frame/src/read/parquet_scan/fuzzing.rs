//! Fuzz target for Parquet page decoding. The `parquet` crate handles page headers and compression, so they are not
//! part of the input.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{ArrayRef, Int32Array, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::basic::Encoding;
use datafusion::parquet::column::page::{Page, PageMetadata, PageReader};
use datafusion::parquet::errors::Result;
use datafusion::parquet::file::properties::{WriterProperties, WriterVersion};
use datafusion::parquet::file::reader::{FileReader, SerializedFileReader};
use serde::{Deserialize, Serialize};
use starling_testing::fuzzing::{decoder, encode_all, sequence};

use super::column::ColumnReader;
use super::plain::PhysicalLayout;

const ROWS: usize = 120;

/// The types of columns, and the ways in which they are stored.
const COLUMNS: [(DataType, PhysicalLayout); 6] = [
    (DataType::Int16, PhysicalLayout::Numbers(DataType::Int32, 4)),
    (DataType::Float64, PhysicalLayout::Numbers(DataType::Float64, 8)),
    (DataType::Decimal128(20, 0), PhysicalLayout::BigEndian(DataType::Decimal128(20, 0), 9)),
    (DataType::Boolean, PhysicalLayout::Bits),
    (DataType::Utf8View, PhysicalLayout::Strings),
    (DataType::BinaryView, PhysicalLayout::Binaries),
];

#[derive(Serialize, Deserialize)]
struct InputPage<'a> {
    kind: PageKind,
    num_values: u32,
    is_plain: bool,
    bytes: &'a [u8],
}

#[derive(Serialize, Deserialize)]
enum PageKind {
    Dictionary,
    V1,
    V2 { def_levels_byte_len: u32 },
}

impl InputPage<'_> {
    fn of(page: &Page) -> InputPage<'_> {
        let kind = match *page {
            Page::DictionaryPage { .. } => PageKind::Dictionary,
            Page::DataPage { .. } => PageKind::V1,
            Page::DataPageV2 { def_levels_byte_len, .. } => PageKind::V2 { def_levels_byte_len },
        };
        let is_plain = page.encoding() == Encoding::PLAIN;
        InputPage { kind, num_values: page.num_values(), is_plain, bytes: page.buffer() }
    }

    fn into_page(self) -> Page {
        let (buf, num_values) = (Bytes::copy_from_slice(self.bytes), self.num_values);
        let encoding = if self.is_plain { Encoding::PLAIN } else { Encoding::RLE_DICTIONARY };
        match self.kind {
            PageKind::Dictionary => Page::DictionaryPage { buf, num_values, encoding, is_sorted: false },
            PageKind::V1 => Page::DataPage {
                buf,
                num_values,
                encoding,
                def_level_encoding: Encoding::RLE,
                rep_level_encoding: Encoding::RLE,
                statistics: None,
            },
            PageKind::V2 { def_levels_byte_len } => Page::DataPageV2 {
                buf,
                num_values,
                encoding,
                num_nulls: 0,
                num_rows: num_values,
                def_levels_byte_len,
                rep_levels_byte_len: 0,
                is_compressed: false,
                statistics: None,
            },
        }
    }
}

struct Pages(VecDeque<Page>);

impl Iterator for Pages {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Result<Page>> {
        self.0.pop_front().map(Ok)
    }
}

impl PageReader for Pages {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        self.next().transpose()
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        Ok(self.0.front().map(|page| {
            let is_dict = page.is_dictionary_page();
            PageMetadata { num_rows: None, num_levels: (!is_dict).then_some(page.num_values() as usize), is_dict }
        }))
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.get_next_page().map(drop)
    }
}

decoder!(parquet_pages, "tables", written_pages().expect("the samples can be written"));

/// The first byte chooses the column's type, and whether it has NULLs.
fn parquet_pages(bytes: &[u8]) {
    let Some((first, pages)) = bytes.split_first() else { return };
    let (data_type, layout) = COLUMNS[usize::from(first / 2) % COLUMNS.len()].clone();
    let pages = Pages(sequence(pages).map(InputPage::into_page).collect());
    let mut reader = ColumnReader::new(Box::new(pages), layout, data_type.clone(), first % 2 == 1);
    for rows in [3..45, 45..50, 85..ROWS] {
        let Ok(Ok(values)) = reader.read(rows.clone()).map(|window_values| window_values.of(None)) else { return };
        assert_eq!((values.len(), values.data_type()), (rows.len(), &data_type));
        values.to_data().validate_full().expect("the array is valid");
    }
}

fn written_pages() -> Result<Vec<Vec<u8>>> {
    let mut samples = Vec::new();
    for first in 0..2 * COLUMNS.len() {
        let (data_type, is_optional) = (&COLUMNS[first / 2].0, first % 2 == 1);
        let numbers = (0..ROWS as i32).map(|row| (!is_optional || row % 7 > 0).then_some(row.max(20) % 11));
        let mut values: ArrayRef = Arc::new(numbers.collect::<Int32Array>());
        if *data_type == DataType::BinaryView {
            values = cast(&values, &DataType::Utf8View)?;
        }
        let batch = RecordBatch::try_from_iter_with_nullable([("a", cast(&values, data_type)?, is_optional)])?;
        let (v1, v2) = (WriterVersion::PARQUET_1_0, WriterVersion::PARQUET_2_0);
        for (version, has_dictionary) in [(v1, false), (v1, true), (v2, true)] {
            let properties = WriterProperties::builder().set_writer_version(version);
            let properties = properties.set_dictionary_enabled(has_dictionary).set_encoding(Encoding::PLAIN);
            let properties = properties.set_write_batch_size(30).set_data_page_row_count_limit(30).build();
            let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties))?;
            writer.write(&batch)?;
            let file = SerializedFileReader::new(Bytes::from(writer.into_inner()?))?;
            let pages: Vec<Page> = file.get_row_group(0)?.get_column_page_reader(0)?.collect::<Result<_>>()?;
            samples.push([vec![first as u8], encode_all(pages.iter().map(InputPage::of))].concat());
        }
    }
    Ok(samples)
}
