//! Column names: deduplication and lookup.

use std::collections::HashSet;

/// A name without white space around it, and without the byte-order mark of a file that was appended to another one.
pub fn trimmed(name: &str) -> &str {
    name.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}')
}

/// The index of the column with this name. Falls back to ignoring surrounding whitespace.
pub fn find_column(columns: &[String], name: &str) -> Option<usize> {
    let exact = columns.iter().position(|column| column == name);
    exact.or_else(|| columns.iter().position(|column| trimmed(column) == trimmed(name)))
}

/// Resolves the `projected` names with [`find_column`]. Returns (column index, wanted name) in file order.
pub fn find_columns<'a>(columns: &[String], projected: impl Iterator<Item = &'a str>) -> Vec<(u32, &'a str)> {
    let find = |name: &'a str| Some((find_column(columns, name)? as u32, name));
    let mut found: Vec<(u32, &'a str)> = projected.filter_map(find).collect();
    found.sort_by_key(|(index, _)| *index);
    found.dedup_by_key(|(index, _)| *index);
    found
}

/// Deduplicates column names with a suffix: `phone`, `phone_1`. Empty names after the first are named by position:
/// `column_3`.
pub fn unique(names: Vec<String>) -> Vec<String> {
    let mut used_names: HashSet<String> = HashSet::with_capacity(names.len());
    let original_names: HashSet<String> = names.iter().cloned().collect();
    let mut position = 0;
    let name = |name: String| {
        position += 1;
        if used_names.insert(name.clone()) {
            return name;
        }
        let stem = if name.is_empty() { "column" } else { name.as_str() };
        let first = if name.is_empty() { position } else { 1 };
        let mut number = first;
        loop {
            let candidate = format!("{stem}_{number}");
            if !original_names.contains(&candidate) && used_names.insert(candidate.clone()) {
                return candidate;
            }
            number += 1;
        }
    };
    names.into_iter().map(name).collect()
}

/// The column names of a file without a header.
pub fn numbered(columns: usize) -> Vec<String> {
    (1..=columns).map(|number| format!("column_{number}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn duplicate_names_get_unique_suffixes() {
        let unique = |texts: &[&str]| super::unique(names(texts));
        assert_eq!(unique(&["phone", "phone", "x", "phone"]), ["phone", "phone_1", "x", "phone_2"]);
        assert_eq!(unique(&["a", "a", "a_1"]), ["a", "a_2", "a_1"]);
        assert_eq!(unique(&["", "a", "", ""]), ["", "a", "column_3", "column_4"]);
    }

    #[test]
    fn white_space_around_a_name_matters_only_if_columns_differ_by_it() {
        let columns = names(&["\u{feff}id", " town", "first name ", "town"]);
        assert_eq!(find_column(&columns, "id"), Some(0));
        assert_eq!(find_column(&columns, " town"), Some(1));
        assert_eq!(find_column(&columns, "town"), Some(3));
        assert_eq!(find_column(&columns, "name"), None);
        let projected = ["town", "sum", "first name", "id"].into_iter();
        assert_eq!(find_columns(&columns, projected), [(0, "id"), (2, "first name"), (3, "town")]);
    }
}
