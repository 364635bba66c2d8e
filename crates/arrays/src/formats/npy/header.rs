//! The header of an `.npy` file: a Python dictionary with the type, the order and the shape of the elements.

use std::ops::Range;

use starling_kernels::{DType, Dims};

const MAGIC: &[u8; 6] = b"\x93NUMPY";

/// The length of the prefix from which [`header_range`] locates the header.
pub(crate) const PREFIX_LEN: usize = 12;

/// The maximum header size. NumPy writes about 100 bytes.
const HEADER_BYTES_MAX: usize = 1 << 20;

/// The alignment of the data in the file, in bytes.
const ALIGNMENT: usize = 64;

/// NumPy's type code for each dtype, without the byte order.
const TYPE_CODES: [(DType, &str); 13] = [
    (DType::Bool, "b1"),
    (DType::Int8, "i1"),
    (DType::Int16, "i2"),
    (DType::Int32, "i4"),
    (DType::Int64, "i8"),
    (DType::UInt8, "u1"),
    (DType::UInt16, "u2"),
    (DType::UInt32, "u4"),
    (DType::UInt64, "u8"),
    (DType::Float32, "f4"),
    (DType::Float64, "f8"),
    (DType::Complex64, "c8"),
    (DType::Complex128, "c16"),
];

/// The description of an array in a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) dtype: DType,
    /// True if the byte order is not the native one.
    pub(crate) is_swapped: bool,
    /// True for Fortran order.
    pub(crate) is_fortran: bool,
    pub(crate) shape: Dims,
}

/// The byte range of the header in a file that starts with `prefix`. The data follows it.
///
/// # Errors
/// If this is not a valid `.npy` file.
pub(crate) fn header_range(prefix: &[u8; PREFIX_LEN]) -> Result<Range<usize>, String> {
    let [m0, m1, m2, m3, m4, m5, major, _, a, b, c, d] = *prefix;
    if [m0, m1, m2, m3, m4, m5] != *MAGIC {
        return Err("this is not an .npy file: it does not begin with NumPy's magic string".to_owned());
    }
    let (start, len) = match major {
        1 => (10, u16::from_le_bytes([a, b]).into()),
        2 | 3 => (12, u32::from_le_bytes([a, b, c, d]) as usize),
        other => return Err(format!("version {other} of the format is not known: save the array again with np.save")),
    };
    if len > HEADER_BYTES_MAX {
        return Err(format!("the header would have {len} bytes, so the file is damaged: copy it again"));
    }
    Ok(start..start + len)
}

impl Header {
    /// Reads the header's text.
    ///
    /// # Errors
    /// The reason why the array cannot be read.
    pub(crate) fn parse(text: &[u8]) -> Result<Header, String> {
        let corrupt = || "the header is damaged: copy the file again".to_owned();
        let text = std::str::from_utf8(text).map_err(|_| corrupt())?;
        let Some(Literal::Dict(entries)) = (LiteralParser { rest: text }).value(0) else { return Err(corrupt()) };
        let is_named = |key: &Literal<'_>, name: &str| matches!(key, Literal::Text(text) if *text == name);
        let entry = |name: &str| entries.iter().find(|(key, _)| is_named(key, name)).map(|(_, value)| value);
        let (descr, is_fortran, shape) = match (entry("descr"), entry("fortran_order"), entry("shape")) {
            (Some(Literal::Text(descr)), Some(Literal::Bool(is_fortran)), Some(Literal::List(shape))) => {
                (*descr, *is_fortran, shape)
            }
            (Some(Literal::List(_)), ..) => {
                return Err("the array has a structured dtype: save each field in a file of its own".to_owned());
            }
            _ => return Err(corrupt()),
        };
        let (dtype, is_swapped) = parse_descr(descr).ok_or_else(|| {
            let supported = TYPE_CODES.map(|(dtype, _)| dtype.name()).join(", ");
            format!(
                "elements of type {descr:?} cannot be read: convert them with astype to one of {supported}, and save \
                 them"
            )
        })?;
        let lengths = shape.iter().map(|len| if let Literal::Number(len) = len { Some(*len) } else { None });
        let shape: Dims = lengths.collect::<Option<_>>().ok_or_else(corrupt)?;
        Ok(Header { dtype, is_swapped, is_fortran, shape })
    }
}

/// Parses a `descr`: the dtype, and whether its byte order is not the native one.
fn parse_descr(descr: &str) -> Option<(DType, bool)> {
    let (order, code) = descr.split_at_checked(1)?;
    let (dtype, _) = TYPE_CODES.into_iter().find(|(_, candidate)| *candidate == code)?;
    let is_swapped = match order {
        "<" => cfg!(target_endian = "big"),
        ">" => cfg!(target_endian = "little"),
        "|" | "=" => false,
        _ => return None,
    };
    Some((dtype, is_swapped && dtype.nbytes() > 1))
}

/// NumPy's type code for a dtype. In a file it is preceded by the byte order, or by `|` for one-byte types.
pub(crate) fn code(dtype: DType) -> &'static str {
    TYPE_CODES.into_iter().find(|(candidate, _)| *candidate == dtype).map_or("", |(_, code)| code)
}

/// Encodes the header for data in native byte order and C order.
pub(crate) fn encode_header(dtype: DType, shape: &[usize]) -> Vec<u8> {
    let order = match dtype.nbytes() {
        1 => '|',
        _ if cfg!(target_endian = "little") => '<',
        _ => '>',
    };
    let lengths: Vec<String> = shape.iter().map(usize::to_string).collect();
    let comma = if shape.len() == 1 { "," } else { "" };
    let mut text = format!(
        "{{'descr': '{order}{}', 'fortran_order': False, 'shape': ({}{comma}), }}",
        code(dtype),
        lengths.join(", ")
    );
    // The text has at most 255 axes, so its length fits into the 16 bits of version 1.
    let start = MAGIC.len() + 4;
    let len = (start + text.len() + 1).next_multiple_of(ALIGNMENT) - start;
    text.extend(std::iter::repeat_n(' ', len - 1 - text.len()));
    text.push('\n');
    [&MAGIC[..], &[1, 0], &(len as u16).to_le_bytes(), text.as_bytes()].concat()
}

/// The subset of Python literals that headers use.
enum Literal<'a> {
    Text(&'a str),
    Number(usize),
    Bool(bool),
    /// A list or tuple.
    List(Vec<Literal<'a>>),
    Dict(Vec<(Literal<'a>, Literal<'a>)>),
}

/// A recursive-descent parser for literals.
struct LiteralParser<'a> {
    rest: &'a str,
}

/// The maximum nesting depth.
const DEPTH_MAX: usize = 8;

impl<'a> LiteralParser<'a> {
    /// The next literal; `None` if there is none.
    fn value(&mut self, depth: usize) -> Option<Literal<'a>> {
        self.rest = self.rest.trim_start();
        let first = self.rest.chars().next().filter(|_| depth < DEPTH_MAX)?;
        match first {
            '\'' | '"' => {
                let (text, rest) = self.rest[1..].split_once(first)?;
                self.rest = rest;
                Some(Literal::Text(text))
            }
            '(' | '[' => {
                let close = if first == '(' { ')' } else { ']' };
                self.list(close, |parser| parser.value(depth + 1)).map(Literal::List)
            }
            '{' => {
                let entry = |parser: &mut LiteralParser<'a>| {
                    let key = parser.value(depth + 1)?;
                    parser.consume(':')?;
                    Some((key, parser.value(depth + 1)?))
                };
                self.list('}', entry).map(Literal::Dict)
            }
            _ => {
                let end = self.rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(self.rest.len());
                let (word, rest) = self.rest.split_at(end);
                self.rest = rest;
                match word {
                    "True" => Some(Literal::Bool(true)),
                    "False" => Some(Literal::Bool(false)),
                    // Python 2 marks large numbers with an L.
                    number => number.trim_end_matches('L').parse().ok().map(Literal::Number),
                }
            }
        }
    }

    /// Parses a bracketed list. The remaining text must start with the opening bracket.
    fn list<T>(&mut self, close: char, mut element: impl FnMut(&mut LiteralParser<'a>) -> Option<T>) -> Option<Vec<T>> {
        self.rest = &self.rest[1..];
        let mut elements = Vec::new();
        while self.consume(close).is_none() {
            elements.push(element(self)?);
            if self.consume(',').is_none() {
                self.consume(close)?;
                break;
            }
        }
        Some(elements)
    }

    /// Consumes a character; `None` if the next one differs.
    fn consume(&mut self, expected: char) -> Option<()> {
        self.rest = self.rest.trim_start().strip_prefix(expected)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Header, String> {
        Header::parse(text.as_bytes())
    }

    #[test]
    fn a_header_is_written_as_numpy_does() {
        let bytes = encode_header(DType::Float64, &[3, 4]);
        let text = "{'descr': '<f8', 'fortran_order': False, 'shape': (3, 4), }";
        assert_eq!(bytes[..10], *b"\x93NUMPY\x01\x00\x76\x00");
        assert_eq!(bytes[10..], *format!("{text:<117}\n").as_bytes());
        assert!(encode_header(DType::Bool, &[7]).windows(14).any(|part| part == b"'shape': (7,),"));
        for dtype in DType::ALL {
            for shape in [&[][..], &[0], &[3, 1, usize::MAX]] {
                let bytes = encode_header(dtype, shape);
                let text = header_range(bytes.first_chunk().unwrap()).unwrap();
                assert_eq!((text.end, text.end % ALIGNMENT), (bytes.len(), 0));
                let expected = Header { dtype, is_swapped: false, is_fortran: false, shape: shape.into() };
                assert_eq!(Header::parse(&bytes[text]), Ok(expected));
            }
        }
    }

    #[test]
    fn headers_of_other_writers_are_read() {
        let header = parse("{\"shape\": (2L, 3L,), 'fortran_order':True,'descr': '>c16'}").unwrap();
        assert_eq!((header.dtype, header.is_swapped, header.is_fortran), (DType::Complex128, true, true));
        assert_eq!(header.shape.as_slice(), [2, 3]);
        assert!(!parse("{'descr': '>i1', 'fortran_order': False, 'shape': ()}").unwrap().is_swapped);
        let mut v2_prefix = *b"\x93NUMPY\x02\x00\x00\x01\x00\x00";
        assert_eq!(header_range(&v2_prefix), Ok(12..268));
        v2_prefix[6] = 9;
        assert!(header_range(&v2_prefix).unwrap_err().contains("version 9"));
    }

    #[test]
    fn invalid_headers_give_the_reason() {
        let error = |descr: &str| parse(&format!("{{'descr': {descr}, 'fortran_order': False, 'shape': (1,)}}"));
        assert!(error("'<f2'").unwrap_err().contains("elements of type \"<f2\" cannot be read"));
        assert!(error("[('a', '<f8')]").unwrap_err().contains("structured dtype"));
        for corrupt in ["", "{", "{'descr': '<f8'}", "{'descr': '<f8', 'fortran_order': False, 'shape': (-1,)}"] {
            assert!(parse(corrupt).unwrap_err().contains("damaged"), "{corrupt}");
        }
        assert!(parse(&"(".repeat(100_000)).is_err());
        assert!(header_range(b"PK\x03\x04........").unwrap_err().contains("not an .npy file"));
    }
}
