//! Parses `einsum` subscripts.

use starling_kernels::Dims;

use super::named::{AxisLabel, FIRST_ELLIPSIS_LABEL, ellipsis_labels};
use crate::error::BuildError;

/// The axis labels of the inputs and of the result.
#[derive(Debug, PartialEq)]
pub(super) struct Subscripts {
    pub(super) arrays: Vec<Vec<AxisLabel>>,
    pub(super) result: Vec<AxisLabel>,
}

impl Subscripts {
    /// Parses subscripts such as `ij,jk->ik` for arrays of these shapes. Without an arrow, the result has the axes of
    /// the ellipsis, then the letters that occur once, in alphabetical order.
    ///
    /// # Errors
    /// If the subscripts are malformed, or do not match the shapes.
    pub(super) fn parse(text: &str, shapes: &[Dims]) -> Result<Subscripts, BuildError> {
        let invalid = |invalid: String| BuildError::Shape(format!("einsum(\"{text}\"): {invalid}"));
        let compact: String = text.chars().filter(|letter| !letter.is_whitespace()).collect();
        let (inputs, result) = match compact.split_once("->") {
            Some((inputs, result)) => (inputs, Some(result)),
            None => (compact.as_str(), None),
        };
        let terms: Vec<&str> = inputs.split(',').collect();
        if terms.len() != shapes.len() {
            let (named_count, array_count) = (terms.len(), shapes.len());
            return Err(invalid(format!(
                "the subscripts name the axes of {named_count} arrays, but there are {array_count}"
            )));
        }
        let mut arrays = Vec::with_capacity(terms.len());
        let mut ellipsis_ndim = 0;
        for (term, shape) in terms.into_iter().zip(shapes) {
            let (before, has_ellipsis, after) = letters(term).map_err(invalid)?;
            let named_count = before.len() + after.len();
            let unnamed_count =
                shape.len().checked_sub(named_count).filter(|unnamed_count| has_ellipsis || *unnamed_count == 0);
            let Some(unnamed_count) = unnamed_count else {
                return Err(invalid(format!(
                    "`{term}` names {named_count} axes, but that array has the shape {shape:?}"
                )));
            };
            ellipsis_ndim = ellipsis_ndim.max(unnamed_count);
            arrays.push([before, ellipsis_labels(unnamed_count), after].concat());
        }
        let Some(result) = result else {
            let all_labels = arrays.concat();
            let mut unique: Vec<AxisLabel> =
                all_labels.iter().copied().filter(|label| *label < FIRST_ELLIPSIS_LABEL).collect();
            unique.sort_unstable();
            let occurs_once = |label: &AxisLabel| all_labels.iter().filter(|other| *other == label).count() == 1;
            unique.retain(occurs_once);
            return Ok(Subscripts { arrays, result: [ellipsis_labels(ellipsis_ndim), unique].concat() });
        };
        let (before, has_ellipsis, after) = letters(result).map_err(invalid)?;
        if ellipsis_ndim > 0 && !has_ellipsis {
            return Err(invalid("the result lacks the axes of `...`: write `...` there, too".to_owned()));
        }
        let result = [before, ellipsis_labels(ellipsis_ndim), after].concat();
        for (position, label) in result.iter().enumerate().filter(|(_, label)| **label < FIRST_ELLIPSIS_LABEL) {
            let letter = char::from_u32(*label).unwrap_or_default();
            if result[..position].contains(label) {
                return Err(invalid(format!("the result has `{letter}` twice")));
            }
            if !arrays.iter().any(|names| names.contains(label)) {
                return Err(invalid(format!("the result has `{letter}`, which no array has")));
            }
        }
        Ok(Subscripts { arrays, result })
    }
}

/// The letters before `...`, whether it is present, and the letters after it.
fn letters(term: &str) -> Result<(Vec<AxisLabel>, bool, Vec<AxisLabel>), String> {
    let names = |part: &str| -> Result<Vec<AxisLabel>, String> {
        if let Some(other) = part.chars().find(|letter| !letter.is_alphabetic()) {
            return Err(format!("`{term}` has `{other}`: each axis is one letter, and `...` stands for any others"));
        }
        Ok(part.chars().map(AxisLabel::from).collect())
    };
    match term.split_once("...") {
        Some((before, after)) => Ok((names(before)?, true, names(after)?)),
        None => Ok((names(term)?, false, Vec::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, shapes: &[&[usize]]) -> Result<(Vec<String>, String), String> {
        let shapes: Vec<Dims> = shapes.iter().map(|shape| Dims::from(*shape)).collect();
        let to_text = |names: &Vec<AxisLabel>| -> String {
            names
                .iter()
                .map(|label| {
                    char::from_u32(*label).unwrap_or_else(|| char::from(b'0' + (label - FIRST_ELLIPSIS_LABEL) as u8))
                })
                .collect()
        };
        let parsed = Subscripts::parse(text, &shapes).map_err(|problem| problem.to_string())?;
        Ok((parsed.arrays.iter().map(to_text).collect(), to_text(&parsed.result)))
    }

    fn names(arrays: &[&str], result: &str) -> Result<(Vec<String>, String), String> {
        Ok((arrays.iter().map(|names| (*names).to_owned()).collect(), result.to_owned()))
    }

    #[test]
    fn letters_and_ellipses_name_axes() {
        assert_eq!(parse("ij, jk -> ki", &[&[2, 3], &[3, 4]]), names(&["ij", "jk"], "ki"));
        assert_eq!(parse("kj,jb", &[&[2, 3], &[3, 4]]), names(&["kj", "jb"], "bk"));
        assert_eq!(parse("ii", &[&[2, 2]]), names(&["ii"], ""));
        assert_eq!(parse("i...j,...->j...", &[&[1, 2, 3, 4], &[3]]), names(&["i10j", "0"], "j10"));
        assert_eq!(parse("...ij,...jk", &[&[5, 2, 3], &[3, 4]]), names(&["0ij", "jk"], "0ik"));
        assert_eq!(parse("->", &[&[]]), names(&[""], ""));
    }

    #[test]
    fn invalid_subscripts_give_the_reason() {
        let error = |text: &str, shapes: &[&[usize]]| parse(text, shapes).unwrap_err();
        let square: &[usize] = &[2, 2];
        assert!(error("ij,jk", &[square]).ends_with("name the axes of 2 arrays, but there are 1"));
        assert!(error("ijk", &[square]).contains("`ijk` names 3 axes, but that array has the shape [2, 2]"));
        assert!(error("i1", &[square]).contains("`i1` has `1`"));
        assert!(error("ij->ii", &[square]).ends_with("the result has `i` twice"));
        assert!(error("ij->ik", &[square]).ends_with("the result has `k`, which no array has"));
        assert!(error("...j->j", &[square]).contains("lacks the axes of `...`"));
    }
}
