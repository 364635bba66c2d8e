//! The paths of JSON functions. Each selects at most one value.

use datafusion::common::exec_datafusion_err;
use datafusion::error::Result;

use crate::read::json::value::{JsonKind, JsonValue};

/// The steps from a document to one of its values.
#[derive(Debug)]
pub(super) struct JsonPath(Vec<Step>);

#[derive(Debug)]
enum Step {
    Key(String),
    /// A negative index counts from the end.
    Index(i64),
}

impl JsonPath {
    pub(super) fn of_index(index: i64) -> JsonPath {
        JsonPath(vec![Step::Index(index)])
    }

    /// Parses a path such as `$.items[0]."unit price"`. A string that does not begin like one is a single key.
    pub(super) fn parse(text: &str) -> Result<JsonPath> {
        let steps = text.strip_prefix('$').filter(|steps| steps.is_empty() || steps.starts_with(['.', '[']));
        let Some(mut rest) = steps else { return Ok(JsonPath(vec![Step::Key(text.to_owned())])) };
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let (step, after) = split_step(rest).ok_or_else(|| {
                exec_datafusion_err!("{text} is not the path of one JSON value: write one such as $.items[0].price")
            })?;
            steps.push(step);
            rest = after;
        }
        Ok(JsonPath(steps))
    }

    pub(super) fn select<'a>(&self, document: JsonValue<'a>) -> Option<JsonValue<'a>> {
        self.0.iter().try_fold(document, |value, step| match (step, value.kind()) {
            (Step::Key(key), JsonKind::Object) => value.fields().find(|(name, _)| name == key).map(|(_, value)| value),
            (Step::Index(index), JsonKind::List) => {
                let index = if *index < 0 { value.items().count() as i64 + index } else { *index };
                value.items().nth(usize::try_from(index).ok()?)
            }
            _ => None,
        })
    }
}

/// The first step of a path, and the text after it.
fn split_step(text: &str) -> Option<(Step, &str)> {
    for (opening, closing) in [(".\"", "\""), ("[\"", "\"]"), ("['", "']")] {
        if let Some(quoted) = text.strip_prefix(opening) {
            let (key, rest) = quoted.split_once(closing)?;
            return Some((Step::Key(key.to_owned()), rest));
        }
    }
    if let Some(bracketed) = text.strip_prefix('[') {
        let (index, rest) = bracketed.split_once(']')?;
        return Some((Step::Index(index.parse().ok()?), rest));
    }
    let text = text.strip_prefix('.')?;
    let (key, rest) = text.split_at(text.find(['.', '[']).unwrap_or(text.len()));
    // Wildcards and recursive descent would select several values.
    (!matches!(key, "" | "*" | "**")).then(|| (Step::Key(key.to_owned()), rest))
}
