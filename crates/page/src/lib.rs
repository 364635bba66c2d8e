//! The dashboard's web page, its data types, and the code that derives the data.
//!
//! The dashboard serves the page, which then fetches the data. A performance report is one file that contains both. The
//! page's sources are in `dashboard/`.
//!
//! - [`api`]: the types of the data.
//! - [`lanes`]: the bars of the task stream; [`vitals`]: memory, transfers and their rates; [`events`]: the event
//!   log. The dashboard and reports both use these.
//! - [`report`]: all data of a performance report.
//!
//! Nothing here polls a cluster or reads a clock. Callers pass in timestamped data.

pub mod api;
pub mod events;
pub mod lanes;
pub mod report;
pub mod vitals;

use serde::Serialize;

/// The page as the dashboard serves it. It loads `app.js` and `app.css`.
pub const INDEX: &str = include_str!("../dist/index.html");
/// The content of `app.js`.
pub const SCRIPT: &str = include_str!("../dist/app.js");
/// The content of `app.css`.
pub const STYLE: &str = include_str!("../dist/app.css");

/// The elements of [`INDEX`] that load the other files.
const SCRIPT_TAG: &str = r#"<script type="module" crossorigin src="./app.js"></script>"#;
const STYLE_TAG: &str = r#"<link rel="stylesheet" crossorigin href="./app.css">"#;
/// A content security policy that stops the page from loading anything, whatever its data contains.
const CSP_TAG: &str = r#"<meta http-equiv="Content-Security-Policy" content="default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:">"#;

/// The page with this data inside, as one file that loads nothing.
///
/// # Errors
/// The data cannot be written as JSON.
pub fn with_data(data: &api::Recorded) -> serde_json::Result<String> {
    let json = json_for_script(data)?;
    let page = INDEX.replace(SCRIPT_TAG, "").replace(STYLE_TAG, &format!("{CSP_TAG}\n<style>{STYLE}</style>"));
    let (page, end) = page.split_once("</body>").unwrap_or((page.as_str(), ""));
    Ok(format!(
        "{page}<script id=\"data\" type=\"application/json\">{json}</script>\n\
         <script type=\"module\">{SCRIPT}</script>\n</body>{end}"
    ))
}

/// Serializes JSON for embedding in a `script` element. It escapes `<`, which occurs only in strings, and could close
/// the element.
fn json_for_script(data: &impl Serialize) -> serde_json::Result<String> {
    Ok(serde_json::to_string(data)?.replace('<', "\\u003c"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_with_data_needs_no_other_file() {
        let page = with_data(&api::Recorded::default()).unwrap();
        let loads = ["src=\"", "rel=\"stylesheet\""].map(|text| page.replace(SCRIPT, "").contains(text));
        assert_eq!(loads, [false; 2]);
    }

    #[test]
    fn the_script_does_not_end_its_element() {
        let ends = ["</script", "<!--"].map(|text| SCRIPT.contains(text));
        assert_eq!(ends, [false; 2]);
    }

    #[test]
    fn text_does_not_end_its_element() {
        assert_eq!(json_for_script(&"</script><b>").unwrap(), r#""\u003c/script>\u003cb>""#);
    }
}
