//! Converts columns of Arrow batches to cells and back.
//!
//! Cells lose nothing of an Arrow value. A cell must fit its Arrow column's type exactly, except that floats are
//! rounded to the column's width; an error names the cell that does not fit.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, BinaryArray, BinaryViewArray, BooleanArray, FixedSizeBinaryBuilder,
    FixedSizeListArray, GenericListArray, LargeBinaryArray, LargeStringArray, MapArray, NullArray, OffsetSizeTrait,
    PrimitiveBuilder, StringArray, StringViewArray, StructArray,
};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType, Date32Type, Date64Type, Decimal32Type, Decimal64Type, Decimal128Type, Decimal256Type, DecimalType,
    DurationMicrosecondType, DurationMillisecondType, DurationNanosecondType, DurationSecondType, FieldRef, Fields,
    Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, IntervalDayTime, IntervalDayTimeType,
    IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, IntervalYearMonthType, Time32MillisecondType,
    Time32SecondType, Time64MicrosecondType, Time64NanosecondType, TimeUnit, TimestampMicrosecondType,
    TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type,
    UInt64Type, i256,
};
use datafusion::arrow::error::ArrowError;
use starling_runtime::value::Buffer;

use super::row::{Cell, FromCell, Unit};

/// True if cells can hold values of this type.
pub(crate) fn is_supported(data_type: &DataType) -> bool {
    match data_type {
        DataType::Union(..) => false,
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::ListView(field)
        | DataType::LargeListView(field)
        | DataType::FixedSizeList(field, _)
        | DataType::Map(field, _)
        | DataType::RunEndEncoded(_, field) => is_supported(field.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| is_supported(field.data_type())),
        DataType::Dictionary(_, values) => is_supported(values),
        _ => true,
    }
}

/// Casts an array, with an error for a value that does not fit.
fn cast(array: &dyn Array, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })
}

fn unit_of(unit: TimeUnit) -> Unit {
    match unit {
        TimeUnit::Second => Unit::Second,
        TimeUnit::Millisecond => Unit::Milli,
        TimeUnit::Microsecond => Unit::Micro,
        TimeUnit::Nanosecond => Unit::Nano,
    }
}

/// Converts a column to cells.
///
/// # Errors
/// The type is not [supported](is_supported), or a decimal has more digits than an `i128` holds.
pub(crate) fn array_to_cells(array: &dyn Array) -> Result<Vec<Cell>, ArrowError> {
    Ok(match array.data_type() {
        DataType::Null => vec![Cell::Null; array.len()],
        DataType::Boolean => array.as_boolean().iter().map(Cell::from).collect(),
        data_type if data_type.is_signed_integer() => {
            primitives::<Int64Type>(&*cast(array, &DataType::Int64)?, Cell::Int)
        }
        data_type if data_type.is_unsigned_integer() => {
            primitives::<UInt64Type>(&*cast(array, &DataType::UInt64)?, Cell::UInt)
        }
        data_type if data_type.is_floating() => {
            primitives::<Float64Type>(&*cast(array, &DataType::Float64)?, Cell::Float)
        }
        &DataType::Decimal256(_, scale) => {
            let overflow_error =
                || ArrowError::CastError("a decimal has too many digits: cast it to VARCHAR in the query".into());
            let decimals = array.as_primitive::<Decimal256Type>().iter();
            let cell = |value: Option<i256>| match value {
                None => Ok(Cell::Null),
                Some(value) => Ok(Cell::Decimal { digits: value.to_i128().ok_or_else(overflow_error)?, scale }),
            };
            decimals.map(cell).collect::<Result<_, ArrowError>>()?
        }
        &(DataType::Decimal32(_, scale) | DataType::Decimal64(_, scale) | DataType::Decimal128(_, scale)) => {
            let array = cast(array, &DataType::Decimal128(38, scale))?;
            primitives::<Decimal128Type>(&*array, |digits| Cell::Decimal { digits, scale })
        }
        DataType::Utf8 => array.as_string::<i32>().iter().map(Cell::from).collect(),
        DataType::LargeUtf8 => array.as_string::<i64>().iter().map(Cell::from).collect(),
        DataType::Utf8View => array.as_string_view().iter().map(Cell::from).collect(),
        DataType::Binary => bytes(array.as_binary::<i32>().iter()),
        DataType::LargeBinary => bytes(array.as_binary::<i64>().iter()),
        DataType::BinaryView => bytes(array.as_binary_view().iter()),
        DataType::FixedSizeBinary(_) => bytes(array.as_fixed_size_binary().iter()),
        DataType::Date32 | DataType::Date64 => primitives::<Date32Type>(&*cast(array, &DataType::Date32)?, Cell::Date),
        DataType::Time32(_) | DataType::Time64(_) => {
            primitives::<Time64NanosecondType>(&*cast(array, &DataType::Time64(TimeUnit::Nanosecond))?, Cell::Time)
        }
        DataType::Timestamp(unit, _) => {
            let unit = unit_of(*unit);
            primitives::<Int64Type>(&*cast(array, &DataType::Int64)?, |value| Cell::Timestamp { value, unit })
        }
        DataType::Duration(unit) => {
            let unit = unit_of(*unit);
            primitives::<Int64Type>(&*cast(array, &DataType::Int64)?, |value| Cell::Duration { value, unit })
        }
        DataType::Interval(IntervalUnit::YearMonth) => {
            primitives::<IntervalYearMonthType>(array, |months| Cell::Interval { months, days: 0, nanos: 0 })
        }
        DataType::Interval(IntervalUnit::DayTime) => primitives::<IntervalDayTimeType>(array, |value| {
            let nanos = i64::from(value.milliseconds) * 1_000_000;
            Cell::Interval { months: 0, days: value.days, nanos }
        }),
        DataType::Interval(IntervalUnit::MonthDayNano) => primitives::<IntervalMonthDayNanoType>(array, |value| {
            Cell::Interval { months: value.months, days: value.days, nanos: value.nanoseconds }
        }),
        DataType::List(_) => list_cells(array.as_list::<i32>())?,
        DataType::LargeList(_) => list_cells(array.as_list::<i64>())?,
        DataType::ListView(_) => view_cells(array, |row| array.as_list_view::<i32>().value(row))?,
        DataType::LargeListView(_) => view_cells(array, |row| array.as_list_view::<i64>().value(row))?,
        DataType::FixedSizeList(_, size) => {
            let values = array_to_cells(array.as_fixed_size_list().values())?;
            group_cells(array, (0..array.len()).map(|_| *size as usize), values, Cell::List)
        }
        DataType::Map(..) => {
            let map = array.as_map();
            let (start, len) = offset_span(map.offsets());
            let keys = array_to_cells(&*map.keys().slice(start, len))?;
            let values = array_to_cells(&*map.values().slice(start, len))?;
            group_cells(array, map.offsets().lengths(), keys.into_iter().zip(values).collect(), Cell::Map)
        }
        DataType::Struct(fields) => {
            let columns = array.as_struct().columns().iter();
            let columns = columns.map(|column| array_to_cells(column).map(Vec::into_iter));
            let mut columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
            let mut structs = Vec::with_capacity(array.len());
            for row in 0..array.len() {
                let next = |(field, column): (&FieldRef, &mut std::vec::IntoIter<Cell>)| {
                    (field.name().clone(), column.next().unwrap_or(Cell::Null))
                };
                let cells = fields.iter().zip(&mut columns).map(next).collect();
                structs.push(if array.is_null(row) { Cell::Null } else { Cell::Struct(cells) });
            }
            structs
        }
        DataType::Dictionary(_, values) => array_to_cells(&*cast(array, values)?)?,
        DataType::RunEndEncoded(_, values) => array_to_cells(&*cast(array, values.data_type())?)?,
        other => return Err(ArrowError::NotYetImplemented(format!("cells of the type {other}"))),
    })
}

fn primitives<T: ArrowPrimitiveType>(array: &dyn Array, cell: impl Fn(T::Native) -> Cell) -> Vec<Cell> {
    array.as_primitive::<T>().iter().map(|value| value.map_or(Cell::Null, &cell)).collect()
}

fn bytes<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> Vec<Cell> {
    values.map(|value| Cell::from(value.map(|bytes| Buffer::from(bytes.to_vec())))).collect()
}

/// The index of the first value that the offsets span, and the number of values.
fn offset_span<O: OffsetSizeTrait>(offsets: &OffsetBuffer<O>) -> (usize, usize) {
    let (first, last) =
        (offsets.first().map_or(0, |index| index.as_usize()), offsets.last().map_or(0, |index| index.as_usize()));
    (first, last - first)
}

fn list_cells<O: OffsetSizeTrait>(list: &GenericListArray<O>) -> Result<Vec<Cell>, ArrowError> {
    let (start, len) = offset_span(list.offsets());
    let values = array_to_cells(&*list.values().slice(start, len))?;
    Ok(group_cells(list, list.offsets().lengths(), values, Cell::List))
}

/// Splits the values into groups of these lengths, and makes a cell of each group. The values of null rows are dropped.
fn group_cells<T>(
    array: &dyn Array,
    lengths: impl Iterator<Item = usize>,
    values: Vec<T>,
    cell: fn(Vec<T>) -> Cell,
) -> Vec<Cell> {
    let mut values = values.into_iter();
    let groups = lengths.enumerate().map(|(row, len)| {
        let group = values.by_ref().take(len).collect();
        if array.is_null(row) { Cell::Null } else { cell(group) }
    });
    groups.collect()
}

fn view_cells(array: &dyn Array, value: impl Fn(usize) -> ArrayRef) -> Result<Vec<Cell>, ArrowError> {
    let cell = |row| if array.is_null(row) { Ok(Cell::Null) } else { Ok(Cell::List(array_to_cells(&*value(row))?)) };
    (0..array.len()).map(cell).collect()
}

/// The reason why cells cannot become a column.
#[derive(Debug)]
pub(crate) enum CellMismatch {
    /// The cell with this index does not fit.
    Cell { index: usize, reason: String },
    /// Arrow cannot build the array.
    Arrow(ArrowError),
}

impl From<ArrowError> for CellMismatch {
    fn from(error: ArrowError) -> CellMismatch {
        CellMismatch::Arrow(error)
    }
}

impl CellMismatch {
    fn new(index: usize, cell: &Cell, data_type: &DataType) -> CellMismatch {
        CellMismatch::Cell { index, reason: format!("{} does not fit into {data_type}", cell.describe()) }
    }

    /// Converts the mismatch of a list item to that of its list. `ends` has the end offset of each list.
    fn of_item(self, ends: &[usize]) -> CellMismatch {
        match self {
            CellMismatch::Cell { index, reason } => CellMismatch::Cell {
                index: ends.partition_point(|&end| end <= index),
                reason: format!("an item: {reason}"),
            },
            other => other,
        }
    }

    fn of_field(self, name: &str) -> CellMismatch {
        match self {
            CellMismatch::Cell { index, reason } => {
                CellMismatch::Cell { index, reason: format!("field {name:?}: {reason}") }
            }
            other => other,
        }
    }
}

/// The cells of a column. Fields and items of a value that is NULL have no cell.
pub(crate) type CellColumn<'a> = [Option<&'a Cell>];

/// Builds an Arrow column of this type from the cells.
pub(crate) fn cells_to_array(
    data_type: &DataType,
    is_nullable: bool,
    cells: &CellColumn<'_>,
) -> Result<ArrayRef, CellMismatch> {
    if !is_nullable && let Some(index) = cells.iter().position(|cell| cell.is_some_and(Cell::is_null)) {
        return Err(CellMismatch::Cell { index, reason: "NULL, which the schema does not allow".to_owned() });
    }
    let typed = TypedCells { data_type, cells };
    match data_type {
        DataType::Null => {
            typed.values(|_: &Cell| None::<()>)?;
            Ok(Arc::new(NullArray::new(cells.len())))
        }
        DataType::Boolean => Ok(Arc::new(BooleanArray::from(typed.values(bool::from_cell)?))),
        DataType::Int8 => typed.primitive::<Int8Type>(i8::from_cell),
        DataType::Int16 => typed.primitive::<Int16Type>(i16::from_cell),
        DataType::Int32 => typed.primitive::<Int32Type>(i32::from_cell),
        DataType::Int64 => typed.primitive::<Int64Type>(i64::from_cell),
        DataType::UInt8 => typed.primitive::<UInt8Type>(u8::from_cell),
        DataType::UInt16 => typed.primitive::<UInt16Type>(u16::from_cell),
        DataType::UInt32 => typed.primitive::<UInt32Type>(u32::from_cell),
        DataType::UInt64 => typed.primitive::<UInt64Type>(u64::from_cell),
        DataType::Float32 => typed.primitive::<Float32Type>(|cell| {
            let value = f64::from_cell(cell)?;
            let narrow = value as f32;
            (narrow.is_finite() || !value.is_finite()).then_some(narrow)
        }),
        DataType::Float64 => typed.primitive::<Float64Type>(f64::from_cell),
        DataType::Decimal32(precision, scale) => typed.primitive::<Decimal32Type>(|cell| {
            let digits = i32::try_from(decimal_digits(cell, *scale)?).ok()?;
            Decimal32Type::is_valid_decimal_precision(digits, *precision).then_some(digits)
        }),
        DataType::Decimal64(precision, scale) => typed.primitive::<Decimal64Type>(|cell| {
            let digits = i64::try_from(decimal_digits(cell, *scale)?).ok()?;
            Decimal64Type::is_valid_decimal_precision(digits, *precision).then_some(digits)
        }),
        DataType::Decimal128(precision, scale) => typed.primitive::<Decimal128Type>(|cell| {
            decimal_digits(cell, *scale)
                .filter(|digits| Decimal128Type::is_valid_decimal_precision(*digits, *precision))
        }),
        DataType::Decimal256(precision, scale) => typed.primitive::<Decimal256Type>(|cell| {
            let digits = i256::from_i128(decimal_digits(cell, *scale)?);
            Decimal256Type::is_valid_decimal_precision(digits, *precision).then_some(digits)
        }),
        DataType::Utf8 => Ok(Arc::new(StringArray::from(typed.within_offsets::<str>(str::len)?))),
        DataType::LargeUtf8 => Ok(Arc::new(LargeStringArray::from(typed.values(<&str>::from_cell)?))),
        DataType::Utf8View => Ok(Arc::new(StringViewArray::from(typed.values(<&str>::from_cell)?))),
        DataType::Binary => Ok(Arc::new(BinaryArray::from(typed.within_offsets::<[u8]>(<[u8]>::len)?))),
        DataType::LargeBinary => Ok(Arc::new(LargeBinaryArray::from(typed.values(<&[u8]>::from_cell)?))),
        DataType::BinaryView => Ok(Arc::new(BinaryViewArray::from(typed.values(<&[u8]>::from_cell)?))),
        DataType::FixedSizeBinary(size) => {
            let has_size = |bytes: &&[u8]| i32::try_from(bytes.len()) == Ok(*size);
            let mut builder = FixedSizeBinaryBuilder::with_capacity(cells.len(), *size);
            for value in typed.values(|cell| <&[u8]>::from_cell(cell).filter(has_size))? {
                match value {
                    Some(value) => builder.append_value(value)?,
                    None => builder.append_null(),
                }
            }
            Ok(Arc::new(builder.finish()))
        }
        DataType::Date32 => typed.primitive::<Date32Type>(days),
        DataType::Date64 => typed.primitive::<Date64Type>(|cell| days(cell).map(|days| i64::from(days) * 86_400_000)),
        DataType::Time32(TimeUnit::Second) => {
            typed.primitive::<Time32SecondType>(|cell| i32::try_from(time(cell, Unit::Second)?).ok())
        }
        DataType::Time32(_) => {
            typed.primitive::<Time32MillisecondType>(|cell| i32::try_from(time(cell, Unit::Milli)?).ok())
        }
        DataType::Time64(TimeUnit::Microsecond) => {
            typed.primitive::<Time64MicrosecondType>(|cell| time(cell, Unit::Micro))
        }
        DataType::Time64(_) => typed.primitive::<Time64NanosecondType>(|cell| time(cell, Unit::Nano)),
        DataType::Timestamp(unit, _) => {
            let value = |cell: &Cell| match cell {
                Cell::Timestamp { value, unit: from } => from.rescale(*value, unit_of(*unit)),
                _ => None,
            };
            match unit {
                TimeUnit::Second => typed.primitive::<TimestampSecondType>(value),
                TimeUnit::Millisecond => typed.primitive::<TimestampMillisecondType>(value),
                TimeUnit::Microsecond => typed.primitive::<TimestampMicrosecondType>(value),
                TimeUnit::Nanosecond => typed.primitive::<TimestampNanosecondType>(value),
            }
        }
        DataType::Duration(unit) => {
            let value = |cell: &Cell| match cell {
                Cell::Duration { value, unit: from } => from.rescale(*value, unit_of(*unit)),
                _ => None,
            };
            match unit {
                TimeUnit::Second => typed.primitive::<DurationSecondType>(value),
                TimeUnit::Millisecond => typed.primitive::<DurationMillisecondType>(value),
                TimeUnit::Microsecond => typed.primitive::<DurationMicrosecondType>(value),
                TimeUnit::Nanosecond => typed.primitive::<DurationNanosecondType>(value),
            }
        }
        DataType::Interval(IntervalUnit::YearMonth) => typed.primitive::<IntervalYearMonthType>(|cell| match cell {
            Cell::Interval { months, days: 0, nanos: 0 } => Some(*months),
            _ => None,
        }),
        DataType::Interval(IntervalUnit::DayTime) => typed.primitive::<IntervalDayTimeType>(|cell| match cell {
            Cell::Interval { months: 0, days, nanos } if nanos % 1_000_000 == 0 => {
                Some(IntervalDayTime::new(*days, i32::try_from(nanos / 1_000_000).ok()?))
            }
            _ => None,
        }),
        DataType::Interval(IntervalUnit::MonthDayNano) => {
            typed.primitive::<IntervalMonthDayNanoType>(|cell| match cell {
                Cell::Interval { months, days, nanos } => Some(IntervalMonthDayNano::new(*months, *days, *nanos)),
                _ => None,
            })
        }
        DataType::List(field) => typed.list::<i32>(field),
        DataType::LargeList(field) => typed.list::<i64>(field),
        DataType::FixedSizeList(field, size) => typed.fixed_size_list(field, *size),
        DataType::Map(field, is_sorted) => typed.map(field, *is_sorted),
        DataType::Struct(fields) => typed.structs(fields),
        // Arrow casts simpler forms to these types without loss.
        DataType::Float16 => Ok(cast(&cells_to_array(&DataType::Float32, is_nullable, cells)?, data_type)?),
        DataType::ListView(field) => {
            Ok(cast(&cells_to_array(&DataType::List(Arc::clone(field)), is_nullable, cells)?, data_type)?)
        }
        DataType::LargeListView(field) => {
            Ok(cast(&cells_to_array(&DataType::LargeList(Arc::clone(field)), is_nullable, cells)?, data_type)?)
        }
        DataType::Dictionary(_, values) => Ok(cast(&cells_to_array(values, is_nullable, cells)?, data_type)?),
        DataType::RunEndEncoded(_, values) => {
            Ok(cast(&cells_to_array(values.data_type(), is_nullable, cells)?, data_type)?)
        }
        other => Err(ArrowError::NotYetImplemented(format!("a column of the type {other} from cells")).into()),
    }
}

fn days(cell: &Cell) -> Option<i32> {
    if let Cell::Date(days) = cell { Some(*days) } else { None }
}

fn time(cell: &Cell, unit: Unit) -> Option<i64> {
    if let Cell::Time(nanos) = cell { Unit::Nano.rescale(*nanos, unit) } else { None }
}

/// The digits of the cell's number as a decimal of this scale, if that is exact.
fn decimal_digits(cell: &Cell, scale: i8) -> Option<i128> {
    let (digits, from) = match cell {
        Cell::Decimal { digits, scale } => (*digits, *scale),
        other => (i128::from_cell(other)?, 0),
    };
    let scale_change = i32::from(scale) - i32::from(from);
    if digits == 0 {
        return Some(0);
    }
    let factor = 10_i128.checked_pow(scale_change.unsigned_abs())?;
    if scale_change >= 0 { digits.checked_mul(factor) } else { (digits % factor == 0).then_some(digits / factor) }
}

/// Cells that are to become an Arrow column of this type.
struct TypedCells<'a> {
    data_type: &'a DataType,
    cells: &'a CellColumn<'a>,
}

impl<'a> TypedCells<'a> {
    /// Converts each cell with `value`; `None` for NULLs.
    fn values<T>(&self, value: impl Fn(&'a Cell) -> Option<T>) -> Result<Vec<Option<T>>, CellMismatch> {
        let convert = |(index, cell): (usize, &Option<&'a Cell>)| match cell {
            None | Some(Cell::Null) => Ok(None),
            Some(cell) => value(cell).map(Some).ok_or_else(|| CellMismatch::new(index, cell, self.data_type)),
        };
        self.cells.iter().enumerate().map(convert).collect()
    }

    /// The strings or byte strings, whose total length must fit the `i32` offsets of the column.
    fn within_offsets<T: ?Sized + 'a>(&self, len: fn(&T) -> usize) -> Result<Vec<Option<&'a T>>, CellMismatch>
    where
        &'a T: FromCell<'a>,
    {
        let values = self.values(<&'a T>::from_cell)?;
        let mut total = 0_usize;
        for (index, value) in values.iter().enumerate() {
            total += value.map_or(0, len);
            if i32::try_from(total).is_err() {
                let large = if *self.data_type == DataType::Utf8 { DataType::LargeUtf8 } else { DataType::LargeBinary };
                let reason = format!("the batch has more than {} bytes: make the column {large}", i32::MAX);
                return Err(CellMismatch::Cell { index, reason });
            }
        }
        Ok(values)
    }

    fn primitive<T: ArrowPrimitiveType>(
        &self,
        value: impl Fn(&'a Cell) -> Option<T::Native>,
    ) -> Result<ArrayRef, CellMismatch> {
        let mut builder = PrimitiveBuilder::<T>::with_capacity(self.cells.len()).with_data_type(self.data_type.clone());
        for value in self.values(value)? {
            builder.append_option(value);
        }
        Ok(Arc::new(builder.finish()))
    }

    fn nulls(&self) -> NullBuffer {
        self.cells.iter().map(|cell| cell.is_some_and(|cell| !cell.is_null())).collect::<Vec<bool>>().into()
    }

    /// The items of all lists, and the end offset of each list.
    fn items(&self) -> Result<(Vec<Option<&'a Cell>>, Vec<usize>), CellMismatch> {
        let lists = self.values(|cell| if let Cell::List(items) = cell { Some(items) } else { None })?;
        let mut items = Vec::new();
        let mut ends = Vec::with_capacity(lists.len());
        for list in lists {
            items.extend(list.into_iter().flatten().map(Some));
            ends.push(items.len());
        }
        Ok((items, ends))
    }

    fn list<O: OffsetSizeTrait>(&self, field: &FieldRef) -> Result<ArrayRef, CellMismatch> {
        let (items, ends) = self.items()?;
        let values = cells_to_array(field.data_type(), field.is_nullable(), &items)
            .map_err(|mismatch| mismatch.of_item(&ends))?;
        let list = GenericListArray::<O>::try_new(Arc::clone(field), offsets(&ends), values, Some(self.nulls()))?;
        Ok(Arc::new(list))
    }

    fn fixed_size_list(&self, field: &FieldRef, size: i32) -> Result<ArrayRef, CellMismatch> {
        let len = size as usize;
        let lists = self.values(|cell| match cell {
            Cell::List(items) if items.len() == len => Some(items),
            _ => None,
        })?;
        let mut items = Vec::with_capacity(lists.len() * len);
        for list in lists {
            match list {
                Some(list) => items.extend(list.iter().map(Some)),
                None => items.extend((0..len).map(|_| None)),
            }
        }
        let ends: Vec<usize> = (1..=self.cells.len()).map(|row| row * len).collect();
        let values = cells_to_array(field.data_type(), field.is_nullable(), &items)
            .map_err(|mismatch| mismatch.of_item(&ends))?;
        let (field, nulls) = (Arc::clone(field), Some(self.nulls()));
        Ok(Arc::new(FixedSizeListArray::try_new_with_length(field, size, values, nulls, self.cells.len())?))
    }

    fn map(&self, field: &FieldRef, is_sorted: bool) -> Result<ArrayRef, CellMismatch> {
        let maps = self.values(|cell| if let Cell::Map(entries) = cell { Some(entries) } else { None })?;
        let DataType::Struct(fields) = field.data_type() else {
            return Err(ArrowError::SchemaError(format!(
                "the entries of a map must be a struct, not {}",
                field.data_type()
            ))
            .into());
        };
        let [key, value] = &fields[..] else {
            return Err(ArrowError::SchemaError("the entries of a map must have two fields".to_owned()).into());
        };
        let (mut keys, mut values, mut ends) = (Vec::new(), Vec::new(), Vec::with_capacity(maps.len()));
        for map in maps {
            for (key, value) in map.into_iter().flatten() {
                keys.push(Some(key));
                values.push(Some(value));
            }
            ends.push(keys.len());
        }
        let of_item = |mismatch: CellMismatch| mismatch.of_item(&ends);
        let keys = cells_to_array(key.data_type(), key.is_nullable(), &keys).map_err(of_item)?;
        let values = cells_to_array(value.data_type(), value.is_nullable(), &values).map_err(of_item)?;
        let entries = StructArray::try_new(fields.clone(), vec![keys, values], None)?;
        let nulls = Some(self.nulls());
        Ok(Arc::new(MapArray::try_new(Arc::clone(field), offsets(&ends), entries, nulls, is_sorted)?))
    }

    fn structs(&self, fields: &Fields) -> Result<ArrayRef, CellMismatch> {
        let structs = self.values(|cell| if let Cell::Struct(fields) = cell { Some(fields) } else { None })?;
        let mut columns = Vec::with_capacity(fields.len());
        for (number, field) in fields.iter().enumerate() {
            let name = field.name();
            let mut cells = Vec::with_capacity(structs.len());
            for (index, cell) in structs.iter().enumerate() {
                let Some(cell) = cell else {
                    cells.push(None);
                    continue;
                };
                // Most structs have their fields in the schema's order.
                let at_same_index = cell.get(number).filter(|field| field.0 == *name);
                let found = at_same_index.or_else(|| cell.iter().find(|field| field.0 == *name));
                let missing = || CellMismatch::Cell { index, reason: format!("the struct has no field {name:?}") };
                cells.push(Some(&found.ok_or_else(missing)?.1));
            }
            let column = cells_to_array(field.data_type(), field.is_nullable(), &cells);
            columns.push(column.map_err(|mismatch| mismatch.of_field(name))?);
        }
        let nulls = Some(self.nulls());
        Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, self.cells.len())?))
    }
}

fn offsets<O: OffsetSizeTrait>(ends: &[usize]) -> OffsetBuffer<O> {
    let starts = [0].into_iter().chain(ends.iter().copied());
    OffsetBuffer::from_lengths(starts.zip(ends).map(|(start, end)| end - start))
}
