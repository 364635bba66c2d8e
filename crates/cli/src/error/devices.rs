//! The errors of `--devices`.

use starling_core::allocation::GPU;

/// The maximum number of devices.
pub(crate) const DEVICES_MAX: usize = 256;

/// Devices that cannot be declared.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DeviceError {
    #[error("{0:?} is not a device: use `auto`, or indices or UUIDs separated by commas, such as 0,1")]
    InvalidId(String),
    #[error("the device {0} is listed twice: list it once")]
    Duplicate(String),
    #[error("there are more than {DEVICES_MAX} devices")]
    TooMany,
    #[error("the device {id} is not among those that {variable} grants, which are [{grant}]: use these, or `auto`")]
    NotGranted { id: String, variable: &'static str, grant: String },
    #[error("{0} grants no device: request GPUs from the batch system, or declare no devices")]
    EmptyGrant(&'static str),
    #[error("no NVIDIA or AMD GPU is accessible on this machine: pass the ids of the devices, or declare none")]
    NotFound,
    #[error(
        "the resource {0} conflicts with the devices, which provide {GPU}: leave it out, and request {GPU} in tasks"
    )]
    ConflictingResource(String),
}
