//! Encodes the values of users' types, so that each arrives as it was sent or is refused.
//!
//! A value goes *by position*, as postcard, unless its type would misread those bytes. Then it goes *by name*, as CBOR.
//! That is decided for each value, so one that postcard can carry keeps postcard's bytes.
//!
//! - `probe`, `schema`: what a type's `Deserialize` expects. `layout`: the schema as it travels, and its comparison.
//! - `check`: a serializer that follows the schema. `encoding`: the choice between the two encodings.
//! - `form`: how bytes tell their encoding.
//! - `cbor`, `unknown_fields`: encoding by name, which entities always use. `round_trip`: its check by decoding.
//! - `field_model`: which fields of a message a type reads. `default_fields`: which of them a receiver may ignore.
//! - `message_digest`: compares two messages. `cbor_reader`: steps through CBOR without decoding it.

pub mod cbor;
mod cbor_reader;
mod check;
mod default_fields;
mod encoding;
mod field_model;
mod form;
mod layout;
mod message_digest;
pub mod probe;
mod round_trip;
mod schema;
mod unknown_fields;

pub use check::{Check, Place};
pub use default_fields::DefaultFields;
pub use encoding::{
    DecodeError, EncodeError, Names, append, decode, decode_with, encode_by_name, encode_list_by_name,
    encode_with_layout, try_by_position,
};
pub use erased_serde::Serialize as AnyValue;
pub use form::{Form, Naming, layout_trailer};
pub use message_digest::MessageDigest;
pub use round_trip::ReaderType;
pub use schema::Schema;
pub use unknown_fields::UnknownFields;
