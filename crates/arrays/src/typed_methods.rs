//! Macros that generate the typed methods of `Array<T>` by forwarding to `AnyArray`.

/// Forwards methods of [`AnyArray`](crate::AnyArray) that preserve the element type to [`Array<T>`](crate::Array).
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
                    crate::handle::Array::from_untyped(self.untyped().$name($($argument),*))
                }
            )*
        }
    };
}

pub(crate) use typed;

/// Forwards methods of [`AnyArray`](crate::AnyArray) whose result type depends on `T` to [`Array<T>`](crate::Array).
macro_rules! typed_result {
    ($bound:ident: $($name:ident($($argument:ident: $type:ty),*) => $result:ty;)*) => {
        impl<T: $bound> crate::handle::Array<T> {
            $(
                #[doc = concat!(
                    "[`", stringify!($name), "`](crate::AnyArray::", stringify!($name),
                    ") for elements of a known type."
                )]
                #[track_caller]
                pub fn $name(&self, $($argument: $type),*) -> crate::handle::Array<$result> {
                    crate::handle::Array::from_untyped(self.untyped().$name($($argument),*))
                }
            )*
        }
    };
}

pub(crate) use typed_result;
