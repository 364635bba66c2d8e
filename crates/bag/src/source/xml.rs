//! Reads XML with one element per line and all fields in attributes, as in Stack Exchange's dumps.

use quick_xml::events::Event;
use quick_xml::{Reader, XmlVersion};
use starling_runtime::task::items::Cell;

/// Parses the attributes of the element on `line`, restricted to `projection`. Returns `None` for enclosing tags and
/// declarations. The error describes the malformed line.
pub(super) fn row(line: &[u8], element: &str, projection: Option<&[String]>) -> Result<Option<Cell>, String> {
    let line = std::str::from_utf8(line)
        .map_err(|error| format!("the text is not UTF-8 at column {}", error.valid_up_to() + 1))?;
    let line = line.trim();
    if !is_start(line, element) {
        return skip_non_row(line, element);
    }
    let mut reader = Reader::from_str(line);
    let single_element_hint = || format!("<{element} .../> must be one element on a line of its own");
    let event = reader.read_event().map_err(|error| format!("{error}; {}", single_element_hint()))?;
    let Event::Empty(start) = event else { return Err(single_element_hint()) };
    let mut fields = Vec::new();
    for attribute in start.attributes() {
        let attribute = attribute.map_err(|error| error.to_string())?;
        let name = attribute.key.into_inner();
        if projection.is_some_and(|projection| !projection.iter().any(|projection| projection == name)) {
            continue;
        }
        let value = attribute.normalized_value(XmlVersion::Implicit1_0);
        let value = value.map_err(|error| format!("attribute {name}: {error}"))?;
        fields.push((name.to_owned(), Cell::Loose(value.into_owned())));
    }
    match reader.read_event().map_err(|error| format!("{error}"))? {
        Event::Eof => Ok(Some(Cell::Fields(fields))),
        _ => Err(single_element_hint()),
    }
}

fn is_start(line: &str, element: &str) -> bool {
    let rest = line.strip_prefix('<').and_then(|rest| rest.strip_prefix(element));
    rest.is_some_and(|rest| rest.starts_with([' ', '\t', '/', '>']) || rest.is_empty())
}

/// Accepts lines that hold no element: a declaration, a comment on one line, or the tags around all elements.
fn skip_non_row(line: &str, element: &str) -> Result<Option<Cell>, String> {
    let is_tag = line.starts_with('<') && line.ends_with('>') && line.matches('<').count() == 1;
    if line.is_empty() || is_tag {
        Ok(None)
    } else {
        Err(format!("the line is neither <{element} .../> nor a tag around them"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &str) -> Cell {
        Cell::Loose(value.to_owned())
    }

    #[test]
    fn a_row_has_its_attributes_without_entities() {
        let line =
            "  <row Id=\"7\" Body=\"&lt;p&gt;a &amp;amp; &quot;b&quot;&#xA;c\t&#233;&#9;&lt;/p&gt;\" Tags=\"\" />\r";
        let body = text("<p>a &amp; \"b\"\nc é\t</p>");
        let found = row(line.as_bytes(), "row", None).unwrap();
        let all = vec![("Id".to_owned(), text("7")), ("Body".to_owned(), body.clone()), ("Tags".to_owned(), text(""))];
        assert_eq!(found, Some(Cell::Fields(all)));
        let projection = ["Body".to_owned()];
        let found = row(line.as_bytes(), "row", Some(&projection)).unwrap();
        assert_eq!(found, Some(Cell::Fields(vec![("Body".to_owned(), body)])));
    }

    #[test]
    fn enclosing_tags_are_skipped_and_other_lines_fail() {
        for line in ["<?xml version=\"1.0\"?>", "<posts>", "</posts>", "", "<rows>", "<!-- rows -->"] {
            assert_eq!(row(line.as_bytes(), "row", None), Ok(None), "{line}");
        }
        for (line, expected) in [
            ("text", "neither"),
            ("<row Id=\"1\"", "row"),
            ("<row Id=\"1\"/><row Id=\"2\"/>", "one element"),
            ("<row Id=\"1\"></row>", "one element"),
            ("<row Id=\"&nothing;\"/>", "attribute Id"),
            ("<row Id=1/>", ""),
        ] {
            let error = row(line.as_bytes(), "row", None).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
        assert!(row(b"<row Id=\"\xff\"/>", "row", None).unwrap_err().contains("UTF-8 at column 10"));
    }
}
