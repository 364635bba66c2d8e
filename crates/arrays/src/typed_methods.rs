//! Macros that forward the methods of an array of any type to one whose element type is known.

/// Gives [`Array<T>`](crate::Array) those methods of [`AnyArray`](crate::AnyArray) that keep the element
/// type.
macro_rules! typed {
    ($($name:ident($($argument:ident: $type:ty),*);)*) => {
        impl<T: starling_kernels::Element> crate::handle::Array<T> {
            $(
                #[doc = concat!(
                    "[`", stringify!($name), "`](crate::AnyArray::", stringify!($name), ") ",
                    "for elements of a known type."
                )]
                #[track_caller]
                pub fn $name(&self, $($argument: $type),*) -> crate::handle::Array<T> {
                    crate::handle::Array::of(self.untyped().$name($($argument),*))
                }
            )*
        }
    };
}

pub(crate) use typed;

/// Gives [`Array<T>`](crate::Array) those methods of [`AnyArray`](crate::AnyArray) whose results have an
/// element type that follows from `T`.
macro_rules! known {
    ($bound:ident: $($name:ident($($argument:ident: $type:ty),*) gives $result:ty;)*) => {
        impl<T: $bound> crate::handle::Array<T> {
            $(
                #[doc = concat!(
                    "[`", stringify!($name), "`](crate::AnyArray::", stringify!($name),
                    ") for elements of a known type."
                )]
                #[track_caller]
                pub fn $name(&self, $($argument: $type),*) -> crate::handle::Array<$result> {
                    crate::handle::Array::of(self.untyped().$name($($argument),*))
                }
            )*
        }
    };
}

pub(crate) use known;
