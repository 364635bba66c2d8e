//! Parsing of the `--table` and `--option` arguments.

use starling_frame::{OnBadRow, TableFormat, TableOptions, TableSource};

/// A table defined by `--table`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NamedTable {
    pub(super) name: String,
    pub(super) location: String,
    /// Names and values of `--option`.
    pub(super) options: Vec<(String, String)>,
}

impl NamedTable {
    pub(super) fn source(&self, format: Option<TableFormat>, on_bad_row: OnBadRow) -> TableSource {
        let source = TableSource::new(&self.location).options(TableOptions { on_bad_row, ..TableOptions::default() });
        let source = self.options.iter().fold(source, |source, (name, value)| source.option(name, value));
        match format {
            Some(format) => source.format(format),
            None => source,
        }
    }
}

/// An invalid value of `--table` or `--option`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TableArgError {
    #[error("--table {0:?} has no name: write it as --table posts={0}")]
    NoName(String),
    #[error(
        "--table: {0:?} is not a name for a table: use letters, digits and _, a letter first, as in --table posts=posts.csv"
    )]
    BadName(String),
    #[error(
        "--table {0} has no path: write it as --table {0}=PATH, where PATH is a file, a directory, a glob or a URL"
    )]
    NoLocation(String),
    #[error(
        "--table names {0} twice: give each table its own name; a glob such as 'data/*.csv' is one table of many files"
    )]
    Duplicate(String),
    #[error(
        "--option {0:?} has no value: write it as --option delimiter=';', or for one table as --option posts.delimiter=';'"
    )]
    NoValue(String),
    #[error("--option {option:?}: there is no table {table}; the tables are {tables}")]
    NoTable { option: String, table: String, tables: String },
}

/// Parses the values of `--table`: each has one or more `name=location`, separated by commas. A comma that no `name=`
/// follows is part of the location.
pub(super) fn parse_tables(options: &[String]) -> Result<Vec<NamedTable>, TableArgError> {
    let mut tables: Vec<NamedTable> = Vec::new();
    for option in options {
        for text in split_at_tables(option) {
            let table = parse_table(text)?;
            // SQL ignores case in names without quotes.
            if tables.iter().any(|other| other.name.eq_ignore_ascii_case(&table.name)) {
                return Err(TableArgError::Duplicate(table.name));
            }
            tables.push(table);
        }
    }
    Ok(tables)
}

/// Applies the values of `--option` to the tables: `name=value` to all, `table.name=value` to one.
pub(super) fn apply_options(tables: &mut [NamedTable], options: &[String]) -> Result<(), TableArgError> {
    for option in options {
        let (key, value) = option.split_once('=').ok_or_else(|| TableArgError::NoValue(option.clone()))?;
        let (table, name) = match key.split_once('.') {
            // `format.` is the prefix of DataFusion's own option names, and not a table name.
            Some(("format", _)) | None => (None, key),
            Some((table, name)) => (Some(table), name),
        };
        let is_selected = |other: &NamedTable| table.is_none_or(|table| other.name.eq_ignore_ascii_case(table));
        if let Some(table) = table.filter(|_| !tables.iter().any(is_selected)) {
            let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
            let (table, tables) = (table.to_owned(), names.join(", "));
            return Err(TableArgError::NoTable { option: option.clone(), table, tables });
        }
        for table in tables.iter_mut().filter(|table| is_selected(table)) {
            table.options.push((name.to_owned(), value.to_owned()));
        }
    }
    Ok(())
}

fn parse_table(text: &str) -> Result<NamedTable, TableArgError> {
    let Some((name, location)) = text.split_once('=') else {
        return Err(if is_name(text) {
            TableArgError::NoLocation(text.to_owned())
        } else {
            TableArgError::NoName(text.to_owned())
        });
    };
    if !is_name(name) {
        return Err(TableArgError::BadName(name.to_owned()));
    }
    if location.is_empty() {
        return Err(TableArgError::NoLocation(name.to_owned()));
    }
    Ok(NamedTable { name: name.to_owned(), location: location.to_owned(), options: Vec::new() })
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Splits the text at commas that a `name=` follows.
fn split_at_tables(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (offset, _) in text.match_indices(',') {
        let begins_table = text[offset + 1..].split_once('=').is_some_and(|(name, _)| is_name(name));
        if begins_table {
            parts.push(&text[start..offset]);
            start = offset + 1;
        }
    }
    parts.push(&text[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(options: &[&str]) -> Result<Vec<(String, String)>, TableArgError> {
        let options: Vec<String> = options.iter().map(|&option| option.to_owned()).collect();
        Ok(parse_tables(&options)?.into_iter().map(|table| (table.name, table.location)).collect())
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|&(name, location)| (name.to_owned(), location.to_owned())).collect()
    }

    #[test]
    fn tables_are_names_and_locations_between_commas_or_in_several_options() {
        let expected = pairs(&[("a", "x.csv"), ("b", "s3://bucket/y/*.parquet"), ("c", "z")]);
        assert_eq!(parsed(&["a=x.csv,b=s3://bucket/y/*.parquet", "c=z"]).unwrap(), expected);
        assert_eq!(parsed(&["a=x,1.csv,b=dir/year=2020"]).unwrap(), pairs(&[("a", "x,1.csv"), ("b", "dir/year=2020")]));
        assert_eq!(parsed(&[]).unwrap(), []);
    }

    #[test]
    fn options_are_for_all_tables_or_for_one() {
        let mut tables = parse_tables(&["a=x.csv,b=y.csv".to_owned()]).unwrap();
        let options = ["delimiter=;", "B.nulls=N/A,-", "format.quote='", "a.types=zip:text,n=m:int"];
        apply_options(&mut tables, &options.map(str::to_owned)).unwrap();
        let pairs = |table: &NamedTable| {
            table.options.iter().map(|(name, value)| format!("{name} {value}")).collect::<Vec<_>>()
        };
        assert_eq!(pairs(&tables[0]), ["delimiter ;", "format.quote '", "types zip:text,n=m:int"]);
        assert_eq!(pairs(&tables[1]), ["delimiter ;", "nulls N/A,-", "format.quote '"]);
    }

    #[test]
    fn an_option_with_an_unknown_table_or_no_value_explains_the_syntax() {
        let mut tables = parse_tables(&["a=x.csv,b=y.csv".to_owned()]).unwrap();
        let mut error_for = |option: &str| apply_options(&mut tables, &[option.to_owned()]).unwrap_err().to_string();
        assert_eq!(error_for("c.quote='"), "--option \"c.quote='\": there is no table c; the tables are a, b");
        assert!(error_for("quote").starts_with("--option \"quote\" has no value: write it as --option delimiter=';'"));
    }

    #[test]
    fn an_invalid_table_argument_explains_the_syntax() {
        assert_eq!(parsed(&["posts.csv"]).unwrap_err(), TableArgError::NoName("posts.csv".to_owned()));
        assert_eq!(parsed(&["posts"]).unwrap_err(), TableArgError::NoLocation("posts".to_owned()));
        assert_eq!(parsed(&["posts="]).unwrap_err(), TableArgError::NoLocation("posts".to_owned()));
        assert_eq!(parsed(&["2nd=x.csv"]).unwrap_err(), TableArgError::BadName("2nd".to_owned()));
        assert_eq!(parsed(&["=x.csv"]).unwrap_err(), TableArgError::BadName(String::new()));
        assert_eq!(parsed(&["a=x,A=y"]).unwrap_err(), TableArgError::Duplicate("A".to_owned()));
        assert_eq!(parsed(&["a=x", "a=x"]).unwrap_err(), TableArgError::Duplicate("a".to_owned()));
        let error = TableArgError::NoName("posts.csv".to_owned()).to_string();
        assert_eq!(error, "--table \"posts.csv\" has no name: write it as --table posts=posts.csv");
    }
}
