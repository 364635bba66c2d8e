//! The encodings of text files, and their conversion to UTF-8.
//!
//! An encoding is never guessed. A byte-order mark decides, then the user's option, and the default is UTF-8.

use std::io::{self, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult};
use encoding_rs_rw::{DecodingReader, MalformedError};
use serde::{Deserialize, Serialize};

/// The encoding of a file's text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Encoding {
    #[default]
    Utf8,
    /// Another encoding, by its name in the WHATWG's Encoding Standard.
    Other(String),
}

/// The valid names of encodings, for errors.
pub const ENCODING_NAMES: &str = "the name of an encoding, such as utf-8, utf-16, windows-1252 or shift_jis";

/// The error message for a field with invalid UTF-8.
pub const NOT_UTF8: &str = "the text is not UTF-8; convert the file, or name its encoding (option encoding)";

impl Encoding {
    /// The encoding of a name such as `latin1` or `windows-1250`.
    pub fn of_name(name: &str) -> Option<Encoding> {
        encoding_rs::Encoding::for_label_no_replacement(name.trim().as_bytes()).map(Encoding::of)
    }

    /// The encoding that the byte-order mark at the start of `prefix` names, and the length of that mark.
    pub fn of_mark(prefix: &[u8]) -> Option<(Encoding, usize)> {
        encoding_rs::Encoding::for_bom(prefix).map(|(encoding, nbytes)| (Encoding::of(encoding), nbytes))
    }

    fn of(encoding: &'static encoding_rs::Encoding) -> Encoding {
        if encoding == encoding_rs::UTF_8 { Encoding::Utf8 } else { Encoding::Other(encoding.name().to_owned()) }
    }

    /// Returns the name if it is not a known encoding.
    pub(super) fn unknown(&self) -> Option<&str> {
        match self {
            Encoding::Other(name) if Encoding::of_name(name).is_none() => Some(name),
            _ => None,
        }
    }

    /// A converter to UTF-8; `None` if the text is in UTF-8 already.
    pub fn transcoder(&self) -> Option<Transcoder> {
        self.decoder().map(|decoder| Transcoder { decoder })
    }

    /// Reads the text of `input` in UTF-8. Invalid input becomes invalid UTF-8, so that the parser reports its line.
    pub fn text<'a>(&self, input: Box<dyn Read + Send + 'a>) -> Box<dyn Read + Send + 'a> {
        let Some(decoder) = self.decoder() else { return input };
        Box::new(MarkMalformed(DecodingReader::new(BufReader::with_capacity(READ_BYTES, input), decoder)))
    }

    fn decoder(&self) -> Option<Decoder> {
        let Encoding::Other(name) = self else { return None };
        Some(encoding_rs::Encoding::for_label(name.as_bytes())?.new_decoder_with_bom_removal())
    }

    /// The encoded length in the file of the UTF-8 `text`. For variable-width encodings this is an estimate.
    pub(super) fn len_of(&self, text: &[u8]) -> u64 {
        let char_count = || text.iter().filter(|byte| **byte & 0xc0 != 0x80).count() as u64;
        match self {
            Encoding::Utf8 => text.len() as u64,
            // A four-byte UTF-8 character is a surrogate pair in UTF-16.
            Encoding::Other(name) if name.starts_with("UTF-16") => {
                2 * (char_count() + text.iter().filter(|byte| **byte >= 0xf0).count() as u64)
            }
            Encoding::Other(_) => char_count(),
        }
    }
}

/// The number of bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

/// A byte that never occurs in UTF-8.
const INVALID_BYTE: u8 = 0xff;

/// Replaces each [`MalformedError`] of a reader by [`INVALID_BYTE`].
struct MarkMalformed<R>(R);

impl<R: Read> Read for MarkMalformed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer) {
            Err(error) if MalformedError::wrapped_in(&error).is_some() => [INVALID_BYTE].as_slice().read(buffer),
            outcome => outcome,
        }
    }
}

/// As [`Encoding::text`], for bytes that arrive in chunks.
pub struct Transcoder {
    decoder: Decoder,
}

impl Transcoder {
    /// Appends the text of `bytes` to `text`. `is_last` is set for the last bytes of the file.
    pub fn push(&mut self, mut bytes: &[u8], is_last: bool, text: &mut Vec<u8>) {
        loop {
            let capacity = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
            let start = text.len();
            text.resize(start + capacity.unwrap_or(bytes.len()).max(16), 0);
            let (result, nread, nwritten) =
                self.decoder.decode_to_utf8_without_replacement(bytes, &mut text[start..], is_last);
            text.truncate(start + nwritten);
            bytes = &bytes[nread..];
            match result {
                DecoderResult::InputEmpty => return,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => text.push(INVALID_BYTE),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    /// Delivers one byte at a time, as a slow connection may.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            (&mut self.0).take(1).read(buffer)
        }
    }

    fn decode(encoding: &Encoding, bytes: &[u8]) -> Vec<u8> {
        let (mut text, mut trickled) = (Vec::new(), Vec::new());
        encoding.text(Box::new(bytes)).read_to_end(&mut text).unwrap();
        encoding.text(Box::new(Trickle(bytes))).read_to_end(&mut trickled).unwrap();
        assert_eq!(text, trickled);
        text
    }

    #[test]
    fn a_mark_names_utf_16_and_its_byte_order() {
        let text = "id,name\n1,Łódź\n2,𝄞\n";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes = utf_16(&format!("\u{feff}{text}"), to_bytes);
            let (encoding, mark) = Encoding::of_mark(&bytes).unwrap();
            assert_eq!(decode(&encoding, &bytes), text.as_bytes());
            assert_eq!(encoding.len_of(text.as_bytes()), (bytes.len() - mark) as u64);
            assert_eq!(Encoding::of_mark(&bytes[mark..]), None);
        }
    }

    #[test]
    fn a_named_encoding_is_decoded() {
        assert_eq!(decode(&Encoding::of_name("cp1250").unwrap(), b"Plze\xf2"), "Plzeň".as_bytes());
        assert_eq!(decode(&Encoding::of_name("latin1").unwrap(), b"caf\xe9"), "café".as_bytes());
        assert_eq!(decode(&Encoding::of_name("utf-16le").unwrap(), b"a\0\n\0\0\xd8b\0c"), b"a\n\xffb\xff");
    }

    #[test]
    fn invalid_input_stays_invalid_after_transcoding() {
        let mut text = Vec::new();
        let mut transcoder = Encoding::of_name("utf-16le").unwrap().transcoder().unwrap();
        transcoder.push(b"a\0\n\0\0\xd8", false, &mut text);
        transcoder.push(b"b\0c", false, &mut text);
        transcoder.push(b"", true, &mut text);
        assert!(text.starts_with(b"a\n\xff") && text.ends_with(b"b\xff"), "{text:x?}");
        assert!(std::str::from_utf8(&text).is_err());
    }
}
