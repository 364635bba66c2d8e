//! The headers that a collector requires, such as an API key.

use percent_encoding::percent_decode_str;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

/// An entry that is not a header. The error has only its position, since the entry may be a credential.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {0} is not a valid header: use NAME=VALUE,NAME=VALUE with percent-encoded values")]
pub(super) struct InvalidHeader(usize);

/// Parses a list such as `authorization=Bearer%20abc,tenant=7`.
pub(super) fn parse_headers(list: &str) -> Result<HeaderMap, InvalidHeader> {
    let entries = list.split(',').zip(1..).filter(|(entry, _)| !entry.trim().is_empty());
    entries.map(|(entry, position)| parse_header(entry).ok_or(InvalidHeader(position))).collect()
}

fn parse_header(entry: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = entry.split_once('=')?;
    let mut value = HeaderValue::try_from(percent_decode_str(value.trim()).collect::<Vec<u8>>()).ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_trimmed_and_percent_decoded() {
        let headers = parse_headers(" Authorization = Basic%20a+b== , tenants=1%2C2,").unwrap();
        assert_eq!(headers.len(), 2);
        assert_eq!(headers["authorization"], "Basic a+b==");
        assert_eq!(headers["tenants"], "1,2");
    }

    #[test]
    fn an_invalid_entry_is_reported_by_its_position() {
        for list in ["a=1,key", "a=1,=key", "a=1,api key=2", "a=1,b=2%0D%0Ac: 3"] {
            assert_eq!(parse_headers(list), Err(InvalidHeader(2)), "{list}");
        }
    }
}
