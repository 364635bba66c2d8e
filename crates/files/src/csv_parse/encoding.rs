//! Detects the encoding of a file, and converts it to UTF-8.
//!
//! A byte-order mark names the encoding. UTF-16 also shows by the zeros between its letters. Other bytes that are not
//! UTF-8 are taken for Windows-1252, which includes Latin-1, if the result could be words. The user then gets a
//! warning. All other encodings must be named.

use std::io::{self, Read};

use encoding_rs::{Decoder, DecoderResult};
use serde::{Deserialize, Serialize};

/// The encoding of a file's text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Encoding {
    #[default]
    Utf8,
    /// Another encoding, by its name in the WHATWG's Encoding Standard.
    Other(String),
}

/// The bytes of the text do not show its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unknown;

/// The valid names of encodings, for errors.
pub const ENCODING_NAMES: &str = "the name of an encoding, such as utf-8, utf-16, windows-1252 or shift_jis";

/// The problem of a field with a broken letter.
pub const NOT_UTF8: &str = "the text is not UTF-8; convert the file, or name its encoding (option encoding)";

/// The warning for a file that is taken for Windows-1252.
pub fn western_note(path: &str) -> String {
    format!(
        "{path} is not in UTF-8 and is read as Windows-1252; if letters are wrong, name its encoding (option encoding, such as \
         windows-1250)"
    )
}

/// The number of bytes that are searched for the zeros of UTF-16.
const ZEROS_LOOKED_AT: usize = 4096;

impl Encoding {
    /// The encoding of a name such as `latin1` or `windows-1250`.
    pub fn of_name(name: &str) -> Option<Encoding> {
        encoding_rs::Encoding::for_label_no_replacement(name.trim().as_bytes()).map(Encoding::of)
    }

    pub(super) fn of(encoding: &'static encoding_rs::Encoding) -> Encoding {
        if encoding == encoding_rs::UTF_8 { Encoding::Utf8 } else { Encoding::Other(encoding.name().to_owned()) }
    }

    /// The name, if there is no such encoding.
    pub(super) fn unknown(&self) -> Option<&str> {
        match self {
            Encoding::Other(name) if Encoding::of_name(name).is_none() => Some(name),
            _ => None,
        }
    }

    /// Windows-1252.
    pub fn western() -> Encoding {
        Encoding::of(encoding_rs::WINDOWS_1252)
    }

    /// Returns true for Windows-1252, which is only guessed unless the user named it.
    pub fn is_western(&self) -> bool {
        *self == Encoding::western()
    }

    /// Detects the encoding of a file that begins with the bytes `first`. `is_all` is set if these are the whole file.
    pub(super) fn find(first: &[u8], is_all: bool) -> Result<Encoding, Unknown> {
        if let Some((marked, _)) = encoding_rs::Encoding::for_bom(first) {
            return Ok(Encoding::of(marked));
        }
        if let Some(found) = without_mark(first) {
            return Ok(Encoding::of(found));
        }
        match std::str::from_utf8(first) {
            Ok(_) => Ok(Encoding::Utf8),
            // The bytes end within a letter.
            Err(error) if error.error_len().is_none() && !is_all => Ok(Encoding::Utf8),
            Err(_) if could_be_western(first) => Ok(Encoding::western()),
            Err(_) => Err(Unknown),
        }
    }

    /// Makes the encoding exact by the file's byte-order mark: `utf-16` may have either order of bytes.
    pub(super) fn marked(self, first: &[u8]) -> Encoding {
        let is_utf_16 = matches!(&self, Encoding::Other(name) if name.starts_with("UTF-16"));
        match encoding_rs::Encoding::for_bom(first) {
            Some((marked, _)) if is_utf_16 => Encoding::of(marked),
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
            Some(transcoder) => Box::new(Transcoded {
                input,
                transcoder,
                piece: vec![0; PIECE_BYTES],
                text: Vec::new(),
                consumed: 0,
                at_end: false,
            }),
        }
    }

    /// The number of bytes that `text`, which is in UTF-8, takes in the file. For encodings with letters of different
    /// sizes this is an estimate.
    pub(super) fn len_of(&self, text: &[u8]) -> u64 {
        let letters = || text.iter().filter(|byte| **byte & 0xc0 != 0x80).count() as u64;
        match self {
            Encoding::Utf8 => text.len() as u64,
            // A letter with four bytes in UTF-8 takes two units of two bytes in UTF-16.
            Encoding::Other(name) if name.starts_with("UTF-16") => {
                2 * (letters() + text.iter().filter(|byte| **byte >= 0xf0).count() as u64)
            }
            Encoding::Other(_) => letters(),
        }
    }
}

/// Detects UTF-16 without a byte-order mark. Most of its letters have a zero byte, always at the same place.
fn without_mark(first: &[u8]) -> Option<&'static encoding_rs::Encoding> {
    let (pairs, _) = first.get(..ZEROS_LOOKED_AT).unwrap_or(first).as_chunks::<2>();
    let zeros = |place: usize| pairs.iter().filter(|pair| pair[place] == 0).count();
    let (high, low) = (zeros(0), zeros(1));
    if low * 2 > pairs.len() && high == 0 {
        Some(encoding_rs::UTF_16LE)
    } else if high * 2 > pairs.len() && low == 0 {
        Some(encoding_rs::UTF_16BE)
    } else {
        None
    }
}

/// Returns true if bytes that are not UTF-8 could be a text in Windows-1252. Other encodings of single bytes have
/// letters where it has signs. Alphabets other than the Latin one look like words of accents only.
pub fn could_be_western(bytes: &[u8]) -> bool {
    if is_damaged_utf_8(bytes) {
        return false;
    }
    let is_letter = |byte: u8| byte.is_ascii_alphabetic() || byte >= 0xc0;
    let mut accents = 0;
    for (place, &byte) in bytes.iter().enumerate() {
        let before = place.checked_sub(1).and_then(|place| bytes.get(place)).copied().unwrap_or(b' ');
        let after = bytes.get(place + 1).copied().unwrap_or(b' ');
        accents = if byte >= 0xc0 { accents + 1 } else { 0 };
        let is_wrong = match byte {
            // These bytes stand in no text, or have no meaning in Windows-1252.
            0..=8 | 0x0e..=0x1a | 0x1c..=0x1f | 0x7f | 0x81 | 0x8d | 0x8f | 0x90 | 0x9d => true,
            // A capital Y with two dots does not end a word.
            0x9f => is_letter(before),
            // Currency signs, fractions and raised digits do not stand within words.
            0xa3 | 0xa5 | 0xa6 | 0xac | 0xaf | 0xb1 | 0xb3 | 0xb6 | 0xb9 | 0xbc | 0xbe => {
                after >= 0xc0 || is_letter(before) && is_letter(after)
            }
            _ => accents > 3,
        };
        if is_wrong {
            return false;
        }
    }
    true
}

/// Returns true if the bytes are UTF-8 with a few broken letters. In another encoding hardly any letter would be valid.
fn is_damaged_utf_8(bytes: &[u8]) -> bool {
    let (mut whole, mut broken) = (0, 0);
    for chunk in bytes.utf8_chunks() {
        whole += chunk.valid().chars().filter(|letter| !letter.is_ascii()).count();
        broken += usize::from(!chunk.invalid().is_empty());
    }
    whole > 0 && whole >= broken
}

/// The number of bytes that are read at once.
const PIECE_BYTES: usize = 64 << 10;

/// A byte that never occurs in UTF-8.
const BROKEN: u8 = 0xff;

/// Converts the bytes of a file to UTF-8, piece by piece. Invalid bytes stay invalid, so that the reader of the text
/// reports their place.
pub struct Transcoder {
    decoder: Decoder,
}

impl Transcoder {
    /// Appends the text of `bytes` to `text`. `is_last` is set for the last bytes of the file.
    pub fn push(&mut self, mut bytes: &[u8], is_last: bool, text: &mut Vec<u8>) {
        loop {
            let room = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
            let start = text.len();
            text.resize(start + room.unwrap_or(bytes.len()).max(16), 0);
            let (result, nread, nwritten) =
                self.decoder.decode_to_utf8_without_replacement(bytes, &mut text[start..], is_last);
            text.truncate(start + nwritten);
            bytes = &bytes[nread..];
            match result {
                DecoderResult::InputEmpty => return,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => text.push(BROKEN),
            }
        }
    }
}

struct Transcoded<'a> {
    input: Box<dyn Read + Send + 'a>,
    transcoder: Transcoder,
    piece: Vec<u8>,
    text: Vec<u8>,
    /// The number of bytes of `text` that were returned.
    consumed: usize,
    at_end: bool,
}

impl Read for Transcoded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.text.len() && !self.at_end {
            let nread = self.input.read(&mut self.piece)?;
            self.text.clear();
            self.consumed = 0;
            self.at_end = nread == 0;
            self.transcoder.push(&self.piece[..nread], self.at_end, &mut self.text);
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
            let marked = [to_bytes(0xfeff).to_vec(), bytes.clone()].concat();
            for file in [&bytes, &marked] {
                let (encoding, found) = read(file);
                assert_eq!(found, text);
                assert_eq!(encoding.len_of(text.as_bytes()), bytes.len() as u64);
            }
        }
        assert_eq!(Encoding::of_name("utf-16").unwrap().marked(b"\xfe\xff\0a"), Encoding::Other("UTF-16BE".into()));
    }

    #[test]
    fn western_bytes_are_read_and_others_have_to_be_named() {
        let french: &[u8] = b"caf\xe9, \x80 5, m\xb2, 20 \xb0C";
        assert_eq!(read(french), (Encoding::western(), "café, € 5, m², 20 °C".to_owned()));
        assert_eq!(read(b"\xc5ngstr\xf6m"), (Encoding::western(), "Ångström".to_owned()));
        // The bytes are a Polish word, a Russian word and an image.
        for bytes in [b"\xa3\xf3d\x9f".as_slice(), b"\xcf\xf0\xe8\xe2\xe5\xf2", b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"] {
            assert_eq!(Encoding::find(bytes, true), Err(Unknown), "{bytes:x?}");
        }
        let polish = Encoding::of_name("cp1250").unwrap();
        let mut text = String::new();
        polish.text(Box::new(b"\xa3\xf3d\x9f".as_slice())).read_to_string(&mut text).unwrap();
        assert_eq!(text, "Łódź");
    }

    #[test]
    fn one_broken_letter_among_whole_ones_makes_no_other_encoding() {
        assert_eq!(Encoding::find(b"Zo\xc3\xab, \xc3\x85se, caf\xe9", true), Err(Unknown));
        // Some pairs of a letter and a sign are also one letter in UTF-8.
        assert_eq!(Encoding::find(b"\x93CAF\xc9\x94, caf\xe9", true), Ok(Encoding::western()));
    }

    #[test]
    fn a_letter_that_is_cut_off_is_no_reason_to_doubt() {
        assert_eq!(Encoding::find(b"caf\xc3", false), Ok(Encoding::Utf8));
        assert_eq!(Encoding::find(b"caf\xc3", true), Ok(Encoding::western()));
        assert_eq!(Encoding::find(b"x\0y,1\nabc,2\n", true), Ok(Encoding::Utf8));
    }

    #[test]
    fn what_is_no_text_of_the_encoding_stays_none() {
        let mut text = Vec::new();
        let mut transcoder = Encoding::of_name("utf-16le").unwrap().transcoder().unwrap();
        transcoder.push(b"a\0\n\0\0\xd8", false, &mut text);
        transcoder.push(b"b\0c", false, &mut text);
        transcoder.push(b"", true, &mut text);
        assert!(text.starts_with(b"a\n\xff") && text.ends_with(b"b\xff"), "{text:x?}");
        assert!(std::str::from_utf8(&text).is_err());
    }
}
