//! Loads, stores, casts and selection of the elements of one tile.

use std::mem::MaybeUninit;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use super::space::{Strided, TILE};
use crate::simd::vectorized;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Bool,
    I8,
    I16,
    I32,
    I64,
    U8,
    U16,
    U32,
    U64,
    F32,
    F64,
}

impl Type {
    /// In the order of their numbers in a plan.
    pub(super) const ALL: [Type; 11] = {
        use Type::*;
        [Bool, I8, I16, I32, I64, U8, U16, U32, U64, F32, F64]
    };

    pub(super) fn size(self) -> usize {
        match self {
            Type::Bool | Type::I8 | Type::U8 => 1,
            Type::I16 | Type::U16 => 2,
            Type::I32 | Type::U32 | Type::F32 => 4,
            Type::I64 | Type::U64 | Type::F64 => 8,
        }
    }
}

/// Room for a tile of any type.
pub(super) struct Buffer(Box<MaybeUninit<Aligned>>);

#[repr(C, align(64))]
struct Aligned([u64; TILE]);

impl Buffer {
    pub(super) fn new() -> Buffer {
        Buffer(Box::new_uninit())
    }

    pub(super) fn as_mut_ptr(&mut self) -> *mut u8 {
        self.0.as_mut_ptr().cast()
    }
}

/// Calls a function with the unsigned integer of that size as its type parameter.
macro_rules! by_size {
    ($size:expr, $function:ident($($argument:expr),*)) => {
        match $size {
            1 => $function::<u8>($($argument),*),
            2 => $function::<u16>($($argument),*),
            4 => $function::<u32>($($argument),*),
            _ => $function::<u64>($($argument),*),
        }
    };
}

/// The address of the tile's elements in row-major order. They are copied to the buffer unless the array has them so.
///
/// # Safety
/// The tile has aligned elements of this size.
pub(super) unsafe fn load(tile: Strided, itemsize: usize, buffer: &mut Buffer) -> *const u8 {
    if tile.is_dense(itemsize) {
        return tile.start;
    }
    // SAFETY: by this function's contract, and since a buffer holds any tile.
    unsafe { by_size!(itemsize, copy(tile, dense(buffer.as_mut_ptr(), tile, itemsize))) };
    buffer.as_mut_ptr()
}

/// # Safety
/// The tile has aligned elements of this size, and `source` as many.
pub(super) unsafe fn store(source: *const u8, itemsize: usize, tile: Strided) {
    if tile.is_dense(itemsize) {
        // SAFETY: by this function's contract.
        return unsafe { tile.start.copy_from_nonoverlapping(source, tile.rows * tile.columns * itemsize) };
    }
    // SAFETY: by this function's contract.
    unsafe { by_size!(itemsize, copy(dense(source.cast_mut(), tile, itemsize), tile)) }
}

/// Like [`store`], with a cast.
///
/// # Safety
/// The tile has aligned elements of the type `to`, and `source` as many of the type `from`. `buffer` has room for them.
pub(super) unsafe fn store_as(source: *const u8, from: Type, to: Type, tile: Strided, buffer: *mut u8) {
    let is_dense = tile.is_dense(to.size());
    // SAFETY: by this function's contract.
    unsafe {
        cast(from, to)(source, if is_dense { tile.start } else { buffer }, tile.rows * tile.columns);
        if !is_dense {
            store(buffer, to.size(), tile);
        }
    }
}

fn dense(start: *mut u8, like: Strided, itemsize: usize) -> Strided {
    Strided { start, row_stride: (like.columns * itemsize) as isize, stride: itemsize as isize, ..like }
}

unsafe fn copy<T: Copy>(source: Strided, target: Strided) {
    let (size, columns) = (size_of::<T>() as isize, source.columns);
    // SAFETY: both tiles have these rows and columns of `T`, and do not overlap.
    vectorized(
        #[inline(always)]
        || unsafe {
            for row in 0..source.rows as isize {
                let from = source.start.offset(row * source.row_stride).cast::<T>();
                let to = target.start.offset(row * target.row_stride).cast::<T>();
                if source.stride == size && target.stride == size {
                    to.copy_from_nonoverlapping(from, columns);
                } else if source.stride == 0 && target.stride == size {
                    from_raw_parts_mut(to.cast::<MaybeUninit<T>>(), columns).fill(MaybeUninit::new(from.read()));
                } else {
                    for at in 0..columns as isize {
                        to.byte_offset(at * target.stride).write(from.byte_offset(at * source.stride).read());
                    }
                }
            }
        },
    );
}

/// # Safety
/// Each address has `len` elements: booleans for the condition, and otherwise of this size. The output overlaps no
/// input.
pub(super) unsafe fn select(itemsize: usize, inputs: [*const u8; 3], output: *mut u8, len: usize) {
    unsafe fn select<T: Copy>([condition, chosen, other]: [*const u8; 3], output: *mut u8, len: usize) {
        #[inline(always)]
        fn each<T: Copy>(condition: &[u8], chosen: &[T], other: &[T], output: &mut [MaybeUninit<T>]) {
            for (((output, &condition), &chosen), &other) in output.iter_mut().zip(condition).zip(chosen).zip(other) {
                output.write(std::hint::select_unpredictable(condition != 0, chosen, other));
            }
        }
        // SAFETY: by the outer function's contract.
        vectorized(
            #[inline(always)]
            || unsafe {
                let (chosen, other) = (from_raw_parts(chosen.cast::<T>(), len), from_raw_parts(other.cast(), len));
                each(from_raw_parts(condition, len), chosen, other, from_raw_parts_mut(output.cast(), len));
            },
        );
    }
    // SAFETY: by this function's contract.
    unsafe { by_size!(itemsize, select(inputs, output, len)) }
}

/// Converts `len` elements, from the first address to the second, which do not overlap.
pub(super) type Cast = unsafe fn(*const u8, *mut u8, usize);

/// The conversion of Rust's `as`. It is NumPy's too, except for floats that an integer type cannot hold.
pub(super) fn cast(from: Type, to: Type) -> Cast {
    macro_rules! to_any {
        ($from:ty, $read:expr) => {
            to_any!(@ $from, $read,
                I8 i8, I16 i16, I32 i32, I64 i64, U8 u8, U16 u16, U32 u32, U64 u64, F32 f32, F64 f64)
        };
        (@ $from:ty, $read:expr, $($kind:ident $to:ty),*) => {
            match to {
                // SAFETY: by the contract of `Cast`.
                Type::Bool => |from, to, len| unsafe { convert(from, to, len, |it: $from| u8::from(it != 0 as $from)) },
                // SAFETY: likewise.
                $(Type::$kind => |from, to, len| unsafe { convert(from, to, len, |it: $from| $read(it) as $to) },)*
            }
        };
    }
    match from {
        Type::Bool => to_any!(u8, |it: u8| u8::from(it != 0)),
        Type::I8 => to_any!(i8, i8::from),
        Type::I16 => to_any!(i16, i16::from),
        Type::I32 => to_any!(i32, i32::from),
        Type::I64 => to_any!(i64, i64::from),
        Type::U8 => to_any!(u8, u8::from),
        Type::U16 => to_any!(u16, u16::from),
        Type::U32 => to_any!(u32, u32::from),
        Type::U64 => to_any!(u64, u64::from),
        Type::F32 => to_any!(f32, f32::from),
        Type::F64 => to_any!(f64, f64::from),
    }
}

#[inline(always)]
unsafe fn convert<A: Copy, B>(source: *const u8, target: *mut u8, len: usize, function: impl Fn(A) -> B) {
    #[inline(always)]
    fn each<A: Copy, B>(source: &[A], target: &mut [MaybeUninit<B>], function: impl Fn(A) -> B) {
        for (target, &source) in target.iter_mut().zip(source) {
            target.write(function(source));
        }
    }
    // SAFETY: by the contract of `Cast`.
    vectorized(
        #[inline(always)]
        || unsafe { each(from_raw_parts(source.cast(), len), from_raw_parts_mut(target.cast(), len), function) },
    );
}
