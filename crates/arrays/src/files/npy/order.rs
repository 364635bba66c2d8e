//! Natural sort order of file names.

/// A key that sorts the numbers in a name numerically: `2.npy` comes before `10.npy`.
pub(super) fn sort_key(name: &str) -> String {
    let mut key = String::with_capacity(name.len() + 8);
    let mut rest = name;
    while let Some(start) = rest.find(|character: char| character.is_ascii_digit()) {
        let (before, from_digits) = rest.split_at(start);
        let end = from_digits.find(|character: char| !character.is_ascii_digit()).unwrap_or(from_digits.len());
        let number = from_digits[..end].trim_start_matches('0');
        key.push_str(before);
        // Of two numbers, the one with more digits is larger.
        key.push('0');
        key.extend(char::from_u32(number.len() as u32));
        key.push_str(number);
        rest = &from_digits[end..];
    }
    key + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_are_compared_as_numbers() {
        let mut names = ["b/1.npy", "a10/x", "a9/2.npy", "a9/10.npy", "a9/010.npy", "a-1", "a9/1", "a"];
        names.sort_by_key(|name| sort_key(name));
        assert_eq!(names, ["a", "a-1", "a9/1", "a9/2.npy", "a9/10.npy", "a9/010.npy", "a10/x", "b/1.npy"]);
    }
}
