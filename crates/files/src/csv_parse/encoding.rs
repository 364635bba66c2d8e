//! Encoding detection, and transcoding to UTF-8.
//!
//! A byte-order mark decides. UTF-16 without one is recognized by its zero bytes. Other input that is not UTF-8 is read
//! as Windows-1252, a superset of Latin-1, with a warning, if the result is plausible text. Any other encoding must be
//! set explicitly.

use std::io::{self, Read};

use encoding_rs::{Decoder, DecoderResult};
use serde::{Deserialize, Serialize};

/// The encoding of a file's text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(clippy::exhaustive_enums)]
pub enum Encoding {
    #[default]
    Utf8,
    /// Another encoding, by its name in the WHATWG's Encoding Standard.
    Other(String),
}

/// The encoding could not be detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnknownEncoding;

/// The valid names of encodings, for errors.
pub const ENCODING_NAMES: &str = "the name of an encoding, such as utf-8, utf-16, windows-1252 or shift_jis";

/// The error message for a field with invalid UTF-8.
pub const NOT_UTF8: &str = "the text is not UTF-8; convert the file, or name its encoding (option encoding)";

/// The warning for a file whose encoding is guessed to be Windows-1252.
pub fn windows_1252_warning(path: &str) -> String {
    format!(
        "{path} is not in UTF-8 and is read as Windows-1252; if letters are wrong, name its encoding (option encoding, such as \
         windows-1250)"
    )
}

/// The number of bytes that are searched for the zeros of UTF-16.
const UTF_16_SAMPLE_BYTES: usize = 4096;

impl Encoding {
    /// The encoding of a name such as `latin1` or `windows-1250`.
    pub fn of_name(name: &str) -> Option<Encoding> {
        encoding_rs::Encoding::for_label_no_replacement(name.trim().as_bytes()).map(Encoding::of)
    }

    pub(super) fn of(encoding: &'static encoding_rs::Encoding) -> Encoding {
        if encoding == encoding_rs::UTF_8 { Encoding::Utf8 } else { Encoding::Other(encoding.name().to_owned()) }
    }

    /// Returns the name if it is not a known encoding.
    pub(super) fn unknown(&self) -> Option<&str> {
        match self {
            Encoding::Other(name) if Encoding::of_name(name).is_none() => Some(name),
            _ => None,
        }
    }

    /// Windows-1252, the Western European code page.
    pub fn western() -> Encoding {
        Encoding::of(encoding_rs::WINDOWS_1252)
    }

    /// Returns true for Windows-1252, which is only guessed unless the user named it.
    pub fn is_windows_1252(&self) -> bool {
        *self == Encoding::western()
    }

    /// Detects the encoding of a file that begins with the bytes `prefix`. `is_entire_file` is set if these are the
    /// whole file.
    pub(super) fn find(prefix: &[u8], is_entire_file: bool) -> Result<Encoding, UnknownEncoding> {
        if let Some((bom_encoding, _)) = encoding_rs::Encoding::for_bom(prefix) {
            return Ok(Encoding::of(bom_encoding));
        }
        if let Some(found) = detect_utf_16(prefix) {
            return Ok(Encoding::of(found));
        }
        match std::str::from_utf8(prefix) {
            Ok(_) => Ok(Encoding::Utf8),
            // The sample ends in the middle of a character.
            Err(error) if error.error_len().is_none() && !is_entire_file => Ok(Encoding::Utf8),
            Err(_) if could_be_windows_1252(prefix) => Ok(Encoding::western()),
            Err(_) => Err(UnknownEncoding),
        }
    }

    /// Resolves the byte order of `utf-16` from the file's byte-order mark.
    pub(super) fn with_byte_order(self, prefix: &[u8]) -> Encoding {
        let is_utf_16 = matches!(&self, Encoding::Other(name) if name.starts_with("UTF-16"));
        match encoding_rs::Encoding::for_bom(prefix) {
            Some((bom_encoding, _)) if is_utf_16 => Encoding::of(bom_encoding),
            _ => self,
        }
    }

    /// A converter to UTF-8; `None` if the text is in UTF-8 already.
    pub fn transcoder(&self) -> Option<Transcoder> {
        let Encoding::Other(name) = self else { return None };
        let encoding = encoding_rs::Encoding::for_label(name.as_bytes())?;
        Some(Transcoder { decoder: encoding.new_decoder_with_bom_removal() })
    }

    /// Reads the text of `input` in UTF-8.
    pub fn text<'a>(&self, input: Box<dyn Read + Send + 'a>) -> Box<dyn Read + Send + 'a> {
        match self.transcoder() {
            None => input,
            Some(transcoder) => Box::new(TranscodingReader {
                input,
                transcoder,
                chunk: vec![0; READ_BYTES],
                text: Vec::new(),
                consumed: 0,
                at_end: false,
            }),
        }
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

/// Detects UTF-16 without a byte-order mark: most code units have a zero byte, always in the same position.
fn detect_utf_16(prefix: &[u8]) -> Option<&'static encoding_rs::Encoding> {
    let (pairs, _) = prefix.get(..UTF_16_SAMPLE_BYTES).unwrap_or(prefix).as_chunks::<2>();
    let zeros = |index: usize| pairs.iter().filter(|pair| pair[index] == 0).count();
    let (high, low) = (zeros(0), zeros(1));
    if low * 2 > pairs.len() && high == 0 {
        Some(encoding_rs::UTF_16LE)
    } else if high * 2 > pairs.len() && low == 0 {
        Some(encoding_rs::UTF_16BE)
    } else {
        None
    }
}

/// Returns true if bytes that are not UTF-8 are plausible Windows-1252 text. Other single-byte encodings have letters
/// where it has symbols, and non-Latin alphabets decode to long runs of accented letters.
pub fn could_be_windows_1252(bytes: &[u8]) -> bool {
    if is_mostly_utf_8(bytes) {
        return false;
    }
    let is_letter = |byte: u8| byte.is_ascii_alphabetic() || byte >= 0xc0;
    let mut accents = 0;
    for (index, &byte) in bytes.iter().enumerate() {
        let before = index.checked_sub(1).and_then(|index| bytes.get(index)).copied().unwrap_or(b' ');
        let after = bytes.get(index + 1).copied().unwrap_or(b' ');
        accents = if byte >= 0xc0 { accents + 1 } else { 0 };
        let is_implausible = match byte {
            // Control characters, and bytes that are undefined in Windows-1252.
            0..=8 | 0x0e..=0x1a | 0x1c..=0x1f | 0x7f | 0x81 | 0x8d | 0x8f | 0x90 | 0x9d => true,
            // A capital Y with diaeresis does not follow a letter.
            0x9f => is_letter(before),
            // Currency signs, fractions and superscripts do not occur within words.
            0xa3 | 0xa5 | 0xa6 | 0xac | 0xaf | 0xb1 | 0xb3 | 0xb6 | 0xb9 | 0xbc | 0xbe => {
                after >= 0xc0 || is_letter(before) && is_letter(after)
            }
            _ => accents > 3,
        };
        if is_implausible {
            return false;
        }
    }
    true
}

/// Returns true for UTF-8 with a few invalid sequences. In another encoding, few sequences would be valid.
fn is_mostly_utf_8(bytes: &[u8]) -> bool {
    let (mut valid, mut invalid) = (0, 0);
    for chunk in bytes.utf8_chunks() {
        valid += chunk.valid().chars().filter(|letter| !letter.is_ascii()).count();
        invalid += usize::from(!chunk.invalid().is_empty());
    }
    valid > 0 && valid >= invalid
}

/// The number of bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

/// A byte that never occurs in UTF-8.
const INVALID_BYTE: u8 = 0xff;

/// A streaming decoder to UTF-8. Invalid input becomes invalid UTF-8, so that the parser reports its location.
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

struct TranscodingReader<'a> {
    input: Box<dyn Read + Send + 'a>,
    transcoder: Transcoder,
    chunk: Vec<u8>,
    text: Vec<u8>,
    /// The number of bytes of `text` that were returned.
    consumed: usize,
    at_end: bool,
}

impl Read for TranscodingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.text.len() && !self.at_end {
            let nread = self.input.read(&mut self.chunk)?;
            self.text.clear();
            self.consumed = 0;
            self.at_end = nread == 0;
            self.transcoder.push(&self.chunk[..nread], self.at_end, &mut self.text);
        }
        let rest = &self.text[self.consumed..];
        let nbytes = rest.len().min(buffer.len());
        buffer[..nbytes].copy_from_slice(&rest[..nbytes]);
        self.consumed += nbytes;
        Ok(nbytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    /// The encoding and the text of a file with these bytes.
    fn read(bytes: &[u8]) -> (Encoding, String) {
        let encoding = Encoding::find(bytes, true).unwrap();
        let mut text = Vec::new();
        encoding.text(Box::new(io::Cursor::new(bytes.to_vec()))).read_to_end(&mut text).unwrap();
        (encoding, String::from_utf8(text).unwrap())
    }

    #[test]
    fn utf_16_is_found_with_and_without_its_mark() {
        let text = "id,name\n1,Łódź\n2,𝄞\n";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes = utf_16(text, to_bytes);
            let bom_encoding = [to_bytes(0xfeff).to_vec(), bytes.clone()].concat();
            for file in [&bytes, &bom_encoding] {
                let (encoding, found) = read(file);
                assert_eq!(found, text);
                assert_eq!(encoding.len_of(text.as_bytes()), bytes.len() as u64);
            }
        }
        assert_eq!(
            Encoding::of_name("utf-16").unwrap().with_byte_order(b"\xfe\xff\0a"),
            Encoding::Other("UTF-16BE".into())
        );
    }

    #[test]
    fn windows_1252_is_guessed_and_other_encodings_are_not() {
        let french: &[u8] = b"caf\xe9, \x80 5, m\xb2, 20 \xb0C";
        assert_eq!(read(french), (Encoding::western(), "café, € 5, m², 20 °C".to_owned()));
        assert_eq!(read(b"\xc5ngstr\xf6m"), (Encoding::western(), "Ångström".to_owned()));
        // The bytes are a Polish word, a Russian word and an image.
        for bytes in [b"\xa3\xf3d\x9f".as_slice(), b"\xcf\xf0\xe8\xe2\xe5\xf2", b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"] {
            assert_eq!(Encoding::find(bytes, true), Err(UnknownEncoding), "{bytes:x?}");
        }
        let polish = Encoding::of_name("cp1250").unwrap();
        let mut text = String::new();
        polish.text(Box::new(b"\xa3\xf3d\x9f".as_slice())).read_to_string(&mut text).unwrap();
        assert_eq!(text, "Łódź");
    }

    #[test]
    fn one_invalid_sequence_does_not_change_the_encoding() {
        assert_eq!(Encoding::find(b"Zo\xc3\xab, \xc3\x85se, caf\xe9", true), Err(UnknownEncoding));
        // Some pairs of a letter and a symbol are also a valid UTF-8 sequence.
        assert_eq!(Encoding::find(b"\x93CAF\xc9\x94, caf\xe9", true), Ok(Encoding::western()));
    }

    #[test]
    fn truncated_character_is_still_utf_8() {
        assert_eq!(Encoding::find(b"caf\xc3", false), Ok(Encoding::Utf8));
        assert_eq!(Encoding::find(b"caf\xc3", true), Ok(Encoding::western()));
        assert_eq!(Encoding::find(b"x\0y,1\nabc,2\n", true), Ok(Encoding::Utf8));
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
