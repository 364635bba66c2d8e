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
    /// The representation of a column that is read as `target`; `None` if it is unsupported.
    pub(super) fn of(column: &ColumnDescriptor, target: &DataType) -> Option<PhysicalLayout> {
        use DataType as T;
        Some(match (column.physical_type(), target) {
            (Type::INT32, T::Int8 | T::Int16 | T::UInt8 | T::UInt16 | T::Decimal128(..)) => {
                PhysicalLayout::Numbers(T::Int32, 4)
            }
            (Type::INT64, T::Decimal128(..)) => PhysicalLayout::Numbers(T::Int64, 8),
            (Type::INT32, T::Int32 | T::UInt32 | T::Date32) | (Type::FLOAT, T::Float32) => {
                PhysicalLayout::Numbers(target.clone(), 4)
            }
            (Type::INT64, T::Int64 | T::UInt64 | T::Timestamp(..)) | (Type::DOUBLE, T::Float64) => {
                PhysicalLayout::Numbers(target.clone(), 8)
            }
            (Type::FIXED_LEN_BYTE_ARRAY, T::Decimal128(..)) if (1..=16).contains(&column.type_length()) => {
                PhysicalLayout::BigEndian(target.clone(), column.type_length() as usize)
            }
            (Type::BOOLEAN, T::Boolean) => PhysicalLayout::Bits,
            (Type::BYTE_ARRAY, T::Utf8View) => PhysicalLayout::Strings,
            (Type::BYTE_ARRAY, T::BinaryView) => PhysicalLayout::Binaries,
            _ => return None,
        })
    }
}

/// Gives values the column's type, if the file stores them in integers of another size.
pub(super) fn convert_integers(values: ArrayRef, target: &DataType) -> ArrayRef {
    if values.data_type() == target {
        return values;
    }
    let decimals = |decimals: Decimal128Array| Arc::new(decimals.with_data_type(target.clone())) as ArrayRef;
    let Some(values) = values.as_primitive_opt::<Int32Type>() else {
        return decimals(values.as_primitive::<Int64Type>().unary::<_, Decimal128Type>(i128::from));
    };
    match target {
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
    position: usize,
}

impl PlainValues {
    pub(super) fn new(bytes: Bytes) -> PlainValues {
        PlainValues { bytes: Buffer::from(bytes), position: 0 }
    }

    /// The next `count` values. Strings are views into the page, and other values are copied.
    pub(super) fn read(&mut self, layout: &PhysicalLayout, count: usize) -> Result<ArrayRef> {
        let start = self.position;
        if let PhysicalLayout::Strings | PhysicalLayout::Binaries = layout {
            let views = self.views(count)?;
            return match layout {
                PhysicalLayout::Strings => self.texts(views, start),
                _ => Ok(Arc::new(BinaryViewArray::try_new(views.into(), vec![self.bytes.clone()], None)?)),
            };
        }
        self.skip(layout, count)?;
        Ok(match layout {
            PhysicalLayout::Numbers(data_type, _) => {
                let numbers = Buffer::from_slice_ref(&self.bytes[start..self.position]);
                make_array(ArrayData::builder(data_type.clone()).len(count).add_buffer(numbers).build()?)
            }
            PhysicalLayout::BigEndian(data_type, nbytes) => {
                let decimals = self.bytes[start..self.position].chunks_exact(*nbytes).map(|bytes| {
                    let sign = i128::from(bytes[0] as i8 >> 7);
                    bytes.iter().fold(sign, |decimal, byte| decimal << 8 | i128::from(*byte))
                });
                Arc::new(Decimal128Array::from_iter_values(decimals).with_data_type(data_type.clone()))
            }
            _ => Arc::new(BooleanArray::new(BooleanBuffer::from_bits(self.bytes.as_slice(), start, count), None)),
        })
    }

    pub(super) fn skip(&mut self, layout: &PhysicalLayout, count: usize) -> Result<()> {
        let (step, end) = match layout {
            PhysicalLayout::Numbers(_, nbytes) | PhysicalLayout::BigEndian(_, nbytes) => {
                (count * nbytes, self.bytes.len())
            }
            PhysicalLayout::Bits => (count, self.bytes.len() * 8),
            PhysicalLayout::Strings | PhysicalLayout::Binaries => {
                return (0..count).try_for_each(|_| {
                    next_string(&self.bytes, &mut self.position).map(drop).ok_or_else(truncated_error)
                });
            }
        };
        self.position += step;
        if self.position <= end { Ok(()) } else { Err(truncated_error()) }
    }

    fn views(&mut self, count: usize) -> Result<Vec<u128>> {
        let (bytes, mut position) = (self.bytes.as_slice(), self.position);
        let mut views = Vec::with_capacity(count.min(bytes.len() / LENGTH_BYTES));
        for _ in 0..count {
            // A page has less than 2 GiB.
            let offset = (position + LENGTH_BYTES) as u32;
            views.push(make_view(next_string(bytes, &mut position).ok_or_else(truncated_error)?, 0, offset));
        }
        self.position = position;
        Ok(views)
    }

    /// Builds a string array from the views, which cover the bytes from offset `from` to the current position.
    #[allow(unsafe_code)]
    fn texts(&self, views: Vec<u128>, start: usize) -> Result<ArrayRef> {
        let buffers = vec![self.bytes.clone()];
        // Length prefixes below 128 consist of ASCII bytes, so one pass over the buffer validates every string.
        let all_short = views.iter().all(|view| (*view as u32) < 0x80);
        if all_short && simdutf8::basic::from_utf8(&self.bytes[start..self.position]).is_ok() {
            // SAFETY: each view refers to a range of this buffer. The validated bytes are UTF-8, and each range is
            // bounded by ASCII length prefixes or by their end, so each range is UTF-8 too.
            return Ok(Arc::new(unsafe { StringViewArray::new_unchecked(views.into(), buffers, None) }));
        }
        Ok(Arc::new(StringViewArray::try_new(views.into(), buffers, None)?))
    }
}

/// Reads the length-prefixed string at offset `position`, and advances `position` past it.
fn next_string<'a>(bytes: &'a [u8], position: &mut usize) -> Option<&'a [u8]> {
    let (length, rest) = bytes.get(*position..)?.split_first_chunk::<LENGTH_BYTES>()?;
    let text = rest.get(..u32::from_le_bytes(*length) as usize)?;
    *position += LENGTH_BYTES + text.len();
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
        for layout in [PhysicalLayout::Numbers(DataType::Int32, 4), PhysicalLayout::Bits, PhysicalLayout::Strings] {
            assert!(PlainValues::new(Bytes::from_static(&[0; 8])).read(&layout, 65).is_err(), "{layout:?}");
        }
    }
}
