//! Decodes the outcome of a Python task from its process's frames.

use bytes::Bytes;
use starling_core::failure::FailureCause;

use crate::error::{HostError, reason};
use crate::frame::{Frame, PARTS, take, take_u32};
use crate::loans::Loans;
use crate::value::PyValue;

/// The outcome of a Python task.
#[derive(Debug)]
pub(crate) enum Outcome {
    Returned(PyValue),
    /// The output has several parts, for different dependents, and perhaps a fingerprint.
    Split(Vec<PyValue>, Option<u64>),
    Raised {
        /// The exception's type and message.
        message: String,
        /// A [`reason`] code, followed by the pickled exception.
        data: Bytes,
    },
}

/// The end of a call of an actor.
pub(crate) struct Invoked {
    pub(crate) outcome: Result<Outcome, HostError>,
    /// True if the call has waited for the earlier calls of which this is true.
    pub(crate) is_sequential: bool,
}

impl Outcome {
    /// Decodes a `Return` frame from the process that holds these loans.
    pub(crate) fn returned(frame: Frame, loans: &Loans) -> Result<Outcome, HostError> {
        let memory = frame.descriptor.map(|descriptor| loans.open(descriptor)).transpose()?;
        let value = PyValue::read_from(frame.body, memory)?;
        let is_split = frame.flags & PARTS != 0;
        if !is_split {
            return Ok(Outcome::Returned(value));
        }
        let fingerprint = value.fingerprint_of_parts();
        Ok(Outcome::Split(value.into_parts()?, fingerprint))
    }

    /// The result of a call that has no parts.
    pub(crate) fn into_result(self) -> Result<PyValue, FailureCause> {
        match self {
            Outcome::Returned(value) => Ok(value),
            Outcome::Raised { message, data } => Err(FailureCause::Raised { message, data }),
            Outcome::Split(..) => {
                Err(HostError::Protocol("a multi-part result for a call without dependents".to_owned()).into_cause())
            }
        }
    }

    /// Reads the body of a `Raised`.
    pub(crate) fn raised(mut body: Bytes) -> Result<Outcome, HostError> {
        let length = take_u32(&mut body)? as usize;
        let message = String::from_utf8_lossy(&take(&mut body, length)?).into_owned();
        let data = [&[reason::RAISED][..], &body[..]].concat();
        Ok(Outcome::Raised { message, data: data.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_has_its_text() {
        let Ok(Outcome::Raised { message, .. }) = Outcome::raised(Bytes::from_static(b"\x02\0\0\0no\x80pickle")) else {
            panic!("it is no exception")
        };
        assert_eq!(message, "no");
    }

    #[test]
    fn the_pickled_exception_follows_the_reason() {
        let Ok(Outcome::Raised { data, .. }) = Outcome::raised(Bytes::from_static(b"\x02\0\0\0no\x80pickle")) else {
            panic!("it is no exception")
        };
        assert_eq!(data, Bytes::from_static(b"\x01\x80pickle"));
    }

    #[test]
    fn a_truncated_exception_is_refused() {
        assert!(Outcome::raised(Bytes::from_static(b"\x09\0\0\0no")).is_err());
    }
}
