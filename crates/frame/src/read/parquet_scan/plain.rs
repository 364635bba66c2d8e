//! Decoder for Parquet's PLAIN encoding, used in dictionary pages and in data pages without a dictionary.

use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{
    ArrayData, ArrayRef, AsArray, BinaryViewArray, BooleanArray, Decimal128Array, StringViewArray, make_array,
    make_view,
};
use datafusion::arrow::buffer::{BooleanBuffer, Buffer};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type, UInt16Type,
};
use datafusion::error::{DataFusionError, Result};
use datafusion::parquet::basic::Type;
use datafusion::parquet::schema::types::ColumnDescriptor;

use super::unsupported_error;

/// The size of the length before a string.
const LENGTH_BYTES: usize = 4;

/// The physical representation of a column's values.
#[derive(Clone, Debug)]
pub(super) enum PhysicalLayout {
    /// The same layout as this Arrow type, with this many bytes per value.
    Numbers(DataType, usize),
    /// Big-endian decimals of this type, with this many bytes per value.
    BigEndian(DataType, usize),
    Bits,
    Strings,
    Binaries,
}

impl PhysicalLayout {
    /// The representation of a column that is read as `wanted`; `None` if it is unsupported.
    pub(super) fn of(column: &ColumnDescriptor, wanted: &DataType) -> Option<PhysicalLayout> {
        use DataType as T;
        Some(match (column.physical_type(), wanted) {
            (Type::INT32, T::Int8 | T::Int16 | T::UInt8 | T::UInt16 | T::Decimal128(..)) => {
                PhysicalLayout::Numbers(T::Int32, 4)
            }
            (Type::INT64, T::Decimal128(..)) => PhysicalLayout::Numbers(T::Int64, 8),
            (Type::INT32, T::Int32 | T::UInt32 | T::Date32) | (Type::FLOAT, T::Float32) => {
                PhysicalLayout::Numbers(wanted.clone(), 4)
            }
            (Type::INT64, T::Int64 | T::UInt64 | T::Timestamp(..)) | (Type::DOUBLE, T::Float64) => {
                PhysicalLayout::Numbers(wanted.clone(), 8)
            }
            (Type::FIXED_LEN_BYTE_ARRAY, T::Decimal128(..)) if (1..=16).contains(&column.type_length()) => {
                PhysicalLayout::BigEndian(wanted.clone(), column.type_length() as usize)
            }
            (Type::BOOLEAN, T::Boolean) => PhysicalLayout::Bits,
            (Type::BYTE_ARRAY, T::Utf8View) => PhysicalLayout::Strings,
            (Type::BYTE_ARRAY, T::BinaryView) => PhysicalLayout::Binaries,
            _ => return None,
        })
    }
}

/// Gives values the column's type, if the file stores them in integers of another size.
pub(super) fn convert_integers(values: ArrayRef, wanted: &DataType) -> ArrayRef {
    if values.data_type() == wanted {
        return values;
    }
    let decimals = |decimals: Decimal128Array| Arc::new(decimals.with_data_type(wanted.clone())) as ArrayRef;
    let Some(values) = values.as_primitive_opt::<Int32Type>() else {
        return decimals(values.as_primitive::<Int64Type>().unary::<_, Decimal128Type>(i128::from));
    };
    match wanted {
        DataType::Int8 => Arc::new(values.unary::<_, Int8Type>(|value| value as i8)),
        DataType::Int16 => Arc::new(values.unary::<_, Int16Type>(|value| value as i16)),
        DataType::UInt8 => Arc::new(values.unary::<_, UInt8Type>(|value| value as u8)),
        DataType::UInt16 => Arc::new(values.unary::<_, UInt16Type>(|value| value as u16)),
        _ => decimals(values.unary(i128::from)),
    }
}

/// A sequential reader of PLAIN values.
pub(super) struct PlainValues {
    bytes: Buffer,
    /// The offset of the next value: in bits for [`PhysicalLayout::Bits`], and otherwise in bytes.
    at: usize,
}

impl PlainValues {
    pub(super) fn new(bytes: Bytes) -> PlainValues {
        PlainValues { bytes: Buffer::from(bytes), at: 0 }
    }

    /// The next `count` values. Strings are views into the page, and other values are copied.
    pub(super) fn read(&mut self, stored: &PhysicalLayout, count: usize) -> Result<ArrayRef> {
        let from = self.at;
        if let PhysicalLayout::Strings | PhysicalLayout::Binaries = stored {
            let views = self.views(count)?;
            return match stored {
                PhysicalLayout::Strings => self.texts(views, from),
                _ => Ok(Arc::new(BinaryViewArray::try_new(views.into(), vec![self.bytes.clone()], None)?)),
            };
        }
        self.skip(stored, count)?;
        Ok(match stored {
            PhysicalLayout::Numbers(data_type, _) => {
                let numbers = Buffer::from_slice_ref(&self.bytes[from..self.at]);
                make_array(ArrayData::builder(data_type.clone()).len(count).add_buffer(numbers).build()?)
            }
            PhysicalLayout::BigEndian(data_type, nbytes) => {
                let decimals = self.bytes[from..self.at].chunks_exact(*nbytes).map(|bytes| {
                    let sign = i128::from(bytes[0] as i8 >> 7);
                    bytes.iter().fold(sign, |decimal, byte| decimal << 8 | i128::from(*byte))
                });
                Arc::new(Decimal128Array::from_iter_values(decimals).with_data_type(data_type.clone()))
            }
            _ => Arc::new(BooleanArray::new(BooleanBuffer::from_bits(self.bytes.as_slice(), from, count), None)),
        })
    }

    pub(super) fn skip(&mut self, stored: &PhysicalLayout, count: usize) -> Result<()> {
        let (step, end) = match stored {
            PhysicalLayout::Numbers(_, nbytes) | PhysicalLayout::BigEndian(_, nbytes) => {
                (count * nbytes, self.bytes.len())
            }
            PhysicalLayout::Bits => (count, self.bytes.len() * 8),
            PhysicalLayout::Strings | PhysicalLayout::Binaries => {
                return (0..count)
                    .try_for_each(|_| next_string(&self.bytes, &mut self.at).map(drop).ok_or_else(truncated_error));
            }
        };
        self.at += step;
        if self.at <= end { Ok(()) } else { Err(truncated_error()) }
    }

    fn views(&mut self, count: usize) -> Result<Vec<u128>> {
        let (bytes, mut at) = (self.bytes.as_slice(), self.at);
        let mut views = Vec::with_capacity(count.min(bytes.len() / LENGTH_BYTES));
        for _ in 0..count {
            // A page has less than 2 GiB.
            let offset = (at + LENGTH_BYTES) as u32;
            views.push(make_view(next_string(bytes, &mut at).ok_or_else(truncated_error)?, 0, offset));
        }
        self.at = at;
        Ok(views)
    }

    /// The array of the views of the strings from offset `from` up to the next value.
    #[allow(unsafe_code)]
    fn texts(&self, views: Vec<u128>, from: usize) -> Result<ArrayRef> {
        let buffers = vec![self.bytes.clone()];
        // Length prefixes below 128 consist of ASCII bytes, so one pass over the buffer validates every string.
        let are_short = views.iter().all(|view| (*view as u32) < 0x80);
        if are_short && simdutf8::basic::from_utf8(&self.bytes[from..self.at]).is_ok() {
            // SAFETY: each view was made of a range of this buffer. The ranges lie between characters of ASCII, or end
            // with the bytes that were found to be UTF-8, so each of them is UTF-8.
            return Ok(Arc::new(unsafe { StringViewArray::new_unchecked(views.into(), buffers, None) }));
        }
        Ok(Arc::new(StringViewArray::try_new(views.into(), buffers, None)?))
    }
}

/// Reads the length-prefixed string at offset `at`, and advances `at` past it.
fn next_string<'a>(bytes: &'a [u8], at: &mut usize) -> Option<&'a [u8]> {
    let (length, rest) = bytes.get(*at..)?.split_first_chunk::<LENGTH_BYTES>()?;
    let text = rest.get(..u32::from_le_bytes(*length) as usize)?;
    *at += LENGTH_BYTES + text.len();
    Some(text)
}

fn truncated_error() -> DataFusionError {
    unsupported_error("truncated values")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&[u8]]) -> Result<ArrayRef> {
        let bytes = texts.iter().flat_map(|text| [&(text.len() as u32).to_le_bytes()[..], text].concat());
        PlainValues::new(bytes.collect()).read(&PhysicalLayout::Strings, texts.len())
    }

    #[test]
    fn invalid_utf8_is_rejected_even_if_the_next_length_prefix_completes_it() {
        assert!(texts(&["ä".as_bytes(), &[b'x'; 0xa4]]).is_ok());
        assert!(texts(&[&[0xc3], &[b'x'; 0xa4]]).is_err());
        assert!(texts(&[&[0xc3], b"x"]).is_err());
    }

    #[test]
    fn more_values_than_a_page_has_are_an_error() {
        for stored in [PhysicalLayout::Numbers(DataType::Int32, 4), PhysicalLayout::Bits, PhysicalLayout::Strings] {
            assert!(PlainValues::new(Bytes::from_static(&[0; 8])).read(&stored, 65).is_err(), "{stored:?}");
        }
    }
}
