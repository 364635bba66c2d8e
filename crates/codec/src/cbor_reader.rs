//! Steps through CBOR without decoding its values, and without allocating.
//!
//! It runs several times for each message. Ciborium's own reader copies each string and converts each number.

use crate::check::DEPTH_MAX;

// The major types of RFC 8949 whose items continue after their headers.
const BYTES: u8 = 2;
const TEXT: u8 = 3;
pub(crate) const LIST: u8 = 4;
pub(crate) const MAP: u8 = 5;
const TAG: u8 = 6;
/// The byte that ends an item of indefinite length.
const BREAK: u8 = 0xff;

/// A position in CBOR.
#[derive(Clone)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
    depth_left: u32,
}

/// The beginning of an item. The parts of a list or map are still unread, and any other item has been passed.
pub(crate) enum Head<'a> {
    Text(&'a [u8]),
    List(Remaining),
    Map(Remaining),
    Other,
}

/// The number of unread elements or entries. `None` if the length is indefinite.
pub(crate) struct Remaining(pub(crate) Option<u64>);

/// The bytes are not CBOR, end early, or are nested too deeply.
pub(crate) struct Malformed;

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Reader<'a> {
        // The tag of a large integer is a level here, but not for the decoder.
        Reader { bytes, offset: 0, depth_left: DEPTH_MAX + 1 }
    }

    #[inline]
    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// The bytes that were read since an earlier offset.
    #[inline]
    pub(crate) fn since(&self, start: usize) -> &'a [u8] {
        &self.bytes[start..self.offset]
    }

    #[inline]
    pub(crate) fn head(&mut self) -> Result<Head<'a>, Malformed> {
        match self.header()? {
            (TEXT, Some(length)) => return self.take(length).map(Head::Text),
            (LIST, length) => return self.descend(length).map(Head::List),
            (MAP, length) => return self.descend(length).map(Head::Map),
            (BYTES, Some(length)) => _ = self.take(length)?,
            (major @ (BYTES | TEXT), None) => self.skip_chunks(major)?,
            (TAG, Some(_)) => {
                let content = self.descend(Some(1))?;
                self.skip_elements(content)?;
            }
            (_, Some(_)) => {}
            (_, None) => return Err(Malformed),
        }
        Ok(Head::Other)
    }

    /// Returns whether another element or entry follows. After `false`, the reader has left the list or map.
    #[inline]
    pub(crate) fn has_next(&mut self, remaining: &mut Remaining) -> bool {
        let has_next = match &mut remaining.0 {
            Some(0) => false,
            Some(count) => {
                *count -= 1;
                true
            }
            None => !self.take_break(),
        };
        if !has_next {
            self.depth_left += 1;
        }
        has_next
    }

    /// Passes an item, and returns its bytes.
    pub(crate) fn skip(&mut self) -> Result<&'a [u8], Malformed> {
        let start = self.offset;
        self.read_text()?;
        Ok(self.since(start))
    }

    /// Passes an item, and returns its content if it is a string.
    #[inline]
    pub(crate) fn read_text(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.head()? {
            Head::Text(text) => return Ok(Some(text)),
            Head::List(remaining) => self.skip_elements(remaining)?,
            Head::Map(remaining) => self.skip_entries(remaining)?,
            Head::Other => {}
        }
        Ok(None)
    }

    pub(crate) fn skip_elements(&mut self, mut remaining: Remaining) -> Result<(), Malformed> {
        while self.has_next(&mut remaining) {
            self.read_text()?;
        }
        Ok(())
    }

    pub(crate) fn skip_entries(&mut self, mut remaining: Remaining) -> Result<(), Malformed> {
        while self.has_next(&mut remaining) {
            self.read_text()?;
            self.read_text()?;
        }
        Ok(())
    }

    /// Returns whether the next item is a list or a map.
    #[inline]
    pub(crate) fn is_at_container(&self) -> bool {
        matches!(self.next_major(), Some(LIST | MAP))
    }

    /// The content of the next item, if it is a string.
    pub(crate) fn peek_text(&self) -> Option<&'a [u8]> {
        if self.next_major() == Some(TEXT) { self.clone().read_text().ok()? } else { None }
    }

    #[inline]
    fn next_major(&self) -> Option<u8> {
        self.bytes.get(self.offset).map(|initial| initial >> 5)
    }

    /// Reads a major type and its argument, which is `None` for an indefinite length.
    #[inline]
    fn header(&mut self) -> Result<(u8, Option<u64>), Malformed> {
        let initial = self.take(1)?[0];
        let argument = match initial & 0x1f {
            small @ 0..24 => Some(u64::from(small)),
            size @ 24..28 => {
                let big_endian = self.take(1 << (size - 24))?;
                Some(big_endian.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
            }
            31 => None,
            _ => return Err(Malformed),
        };
        Ok((initial >> 5, argument))
    }

    #[inline]
    fn take(&mut self, length: u64) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(length).map_err(|_| Malformed)?;
        let taken = self.bytes[self.offset..].get(..length).ok_or(Malformed)?;
        self.offset += length;
        Ok(taken)
    }

    #[inline]
    fn take_break(&mut self) -> bool {
        let is_break = self.bytes.get(self.offset) == Some(&BREAK);
        self.offset += usize::from(is_break);
        is_break
    }

    #[inline]
    fn descend(&mut self, length: Option<u64>) -> Result<Remaining, Malformed> {
        self.depth_left = self.depth_left.checked_sub(1).ok_or(Malformed)?;
        Ok(Remaining(length))
    }

    fn skip_chunks(&mut self, major: u8) -> Result<(), Malformed> {
        while !self.take_break() {
            match self.header()? {
                (chunk_major, Some(length)) if chunk_major == major => self.take(length)?,
                _ => return Err(Malformed),
            };
        }
        Ok(())
    }
}
