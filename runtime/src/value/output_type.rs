//! The types of outputs that a reader finds by a name or a number, so that the compiler cannot compare them.

use std::any::type_name;
use std::fmt;

use starling_codec::Schema;

use super::checked::schema_of;
use super::{CodecError, Data, Value, with_in_band_buffers};

/// The type of a task's output: any [`Data`], or [`Value`] for an output whose type is not known.
#[diagnostic::on_unimplemented(note = "an output is `Serialize + DeserializeOwned + Clone + Send + Sync + 'static`")]
pub trait TaskOutput {
    /// `None` for [`Value`].
    #[doc(hidden)]
    const TYPE: Option<OutputType>;
}

impl<T: Data> TaskOutput for T {
    const TYPE: Option<OutputType> = Some(OutputType { name: type_name::<T>, schema: schema_of::<T> });
}

impl TaskOutput for Value {
    const TYPE: Option<OutputType> = None;
}

/// A [`TaskOutput`] type at run time.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub struct OutputType {
    name: fn() -> &'static str,
    schema: fn() -> &'static Schema,
}

impl OutputType {
    /// The name of the Rust type.
    pub fn name(self) -> &'static str {
        (self.name)()
    }

    /// Returns whether each encoded value of the type has its layout, or is encoded by name.
    pub fn describes_itself(self) -> bool {
        (self.schema)().needs_check()
    }

    /// The layout of the type. `None` if it is too large.
    pub fn layout(self) -> Option<&'static [u8]> {
        with_in_band_buffers(|| (self.schema)().full_layout())
    }

    /// Fails if this type would misread `output`, whose type has this name and layout.
    pub fn check_reads(self, output: &dyn fmt::Display, type_name: &str, layout: &[u8]) -> Result<(), CodecError> {
        match with_in_band_buffers(|| (self.schema)().find_conflict(layout)) {
            Some(conflict) => {
                let problem = format!("{output} has the type {type_name} ({conflict})");
                Err(CodecError::OtherType { expected: self.name(), problem })
            }
            None => Ok(()),
        }
    }
}

impl fmt::Debug for OutputType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
