//! The arguments of `compute_all`: a list of arrays of one type, or a tuple of arrays of any types.

use std::any::Any;
use std::marker::PhantomData;

use ndarray::ArrayD;
use starling_kernels::Element;

use super::gather::Assembler;
use crate::handle::{AnyArray, Array};

/// The element types of arrays that [`compute_all`](crate::compute_all) computes: a single one, or a [`TypeTuple`].
pub trait ArrayTypes {
    /// The ndarrays, in the order of the arrays: a `Vec` of one type, or a tuple.
    type Results;

    #[doc(hidden)]
    fn results(erased: Vec<Computed>) -> Self::Results;
}

/// The element types of a tuple of arrays, as in `TypeTuple<(f64, bool)>`.
pub struct TypeTuple<T>(PhantomData<T>);

/// Arrays that [`compute_all`](crate::compute_all) takes: references to arrays of one type in anything that can be
/// iterated over, or a tuple of up to eight references to arrays of any types.
pub trait IntoArrays<T> {
    #[doc(hidden)]
    fn into_arrays(self) -> Vec<Wanted>;
}

/// A type-erased ndarray.
pub(super) type Computed = Box<dyn Any + Send>;

/// An array to compute, and the function that assembles its blocks into an ndarray.
#[doc(hidden)]
pub struct Wanted {
    pub(super) array: AnyArray,
    pub(super) assemble: Assembler<Computed>,
}

impl Wanted {
    fn new<T: Element>(array: &Array<T>) -> Wanted {
        Wanted { array: array.untyped().clone(), assemble: |blocks| Ok(Box::new(blocks.array::<T>()?)) }
    }
}

fn downcast_array<T: Element>(erased: Computed) -> ArrayD<T> {
    match erased.downcast::<ArrayD<T>>() {
        Ok(array) => *array,
        Err(_) => unreachable!("the blocks of an array become an ndarray of its type"),
    }
}

impl<T: Element> ArrayTypes for T {
    type Results = Vec<ArrayD<T>>;

    fn results(erased: Vec<Computed>) -> Vec<ArrayD<T>> {
        erased.into_iter().map(downcast_array).collect()
    }
}

impl<'a, T: Element, I: IntoIterator<Item = &'a Array<T>>> IntoArrays<T> for I {
    fn into_arrays(self) -> Vec<Wanted> {
        self.into_iter().map(Wanted::new).collect()
    }
}

macro_rules! tuples {
    ($(($($type:ident $array:ident),*);)*) => {
        $(impl<$($type: Element),*> ArrayTypes for TypeTuple<($($type,)*)> {
            type Results = ($(ArrayD<$type>,)*);

            fn results(erased: Vec<Computed>) -> Self::Results {
                let Ok([$($array),*]) = <[Computed; _]>::try_from(erased) else {
                    unreachable!("there is an ndarray for each array")
                };
                ($(downcast_array::<$type>($array),)*)
            }
        }

        impl<$($type: Element),*> IntoArrays<TypeTuple<($($type,)*)>> for ($(&Array<$type>,)*) {
            fn into_arrays(self) -> Vec<Wanted> {
                let ($($array,)*) = self;
                vec![$(Wanted::new($array)),*]
            }
        })*
    };
}

tuples! {
    (A a);
    (A a, B b);
    (A a, B b, C c);
    (A a, B b, C c, D d);
    (A a, B b, C c, D d, E e);
    (A a, B b, C c, D d, E e, F f);
    (A a, B b, C c, D d, E e, F f, G g);
    (A a, B b, C c, D d, E e, F f, G g, H h);
}
