//! Suggestions for misspelled names.

use strsim::levenshtein;

/// The known name closest to `name`, if it is close enough to be a likely typo. Case-insensitive.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distances = known.into_iter().map(|known| (distance(name, known), known));
    let (distance, nearest) = distances.min_by_key(|(distance, _)| *distance)?;
    is_near(distance, name, nearest).then_some(nearest)
}

/// The edit distance between `name` and `candidate`, if it is small enough for a likely typo.
pub(crate) fn distance_if_near(name: &str, candidate: &str) -> Option<usize> {
    Some(distance(name, candidate)).filter(|&distance| is_near(distance, name, candidate))
}

fn distance(name: &str, candidate: &str) -> usize {
    levenshtein(&name.to_lowercase(), &candidate.to_lowercase())
}

/// Two names are close if at most half of their characters differ. A transposition counts as two edits.
fn is_near(distance: usize, name: &str, candidate: &str) -> bool {
    distance * 2 <= name.chars().count().max(candidate.chars().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_close_names_are_suggested() {
        let known = ["posts", "users", "PostTypeId"];
        assert_eq!(nearest("post", known), Some("posts"));
        assert_eq!(nearest("posttypeid", known), Some("PostTypeId"));
        assert_eq!(nearest("usres", known), Some("users"));
        assert_eq!(nearest("comments", known), None);
        assert_eq!(nearest("x", []), None);
    }
}
