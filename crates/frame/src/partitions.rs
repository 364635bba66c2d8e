//! Infers columns from the names of directories, such as `year=2024`.

use datafusion::arrow::datatypes::DataType;
use datafusion::datasource::listing::ListingTableUrl;
use object_store::ObjectMeta;

use super::TableError;
use super::locations::shown;

/// The keys in the names of directories, and the types of their values.
#[derive(Default)]
pub(super) struct Partitions {
    keys: Option<Vec<String>>,
    /// For each key true if all its values are integers without leading zeros.
    are_numbers: Vec<bool>,
}

impl Partitions {
    pub(super) fn add(&mut self, url: &ListingTableUrl, file: &ObjectMeta) -> Result<(), TableError> {
        let parts: Vec<&str> = url.strip_prefix(&file.location).map(Iterator::collect).unwrap_or_default();
        let folders = parts.split_last().map(|(_, folders)| folders).unwrap_or_default();
        let pairs: Vec<(&str, &str)> = folders.iter().filter_map(|part| part.split_once('=')).collect();
        let keys: Vec<String> = pairs.iter().map(|(key, _)| (*key).to_owned()).collect();
        let expected = self.keys.get_or_insert_with(|| keys.clone());
        if *expected != keys {
            let path = shown(url, file);
            return Err(TableError::Partitions { path, found: keys, expected: expected.clone() });
        }
        self.are_numbers.resize(pairs.len(), true);
        for (are_numbers, (_, value)) in self.are_numbers.iter_mut().zip(pairs) {
            *are_numbers &= value.parse::<i64>().is_ok_and(|number| number.to_string() == value);
        }
        Ok(())
    }

    pub(super) fn columns(self) -> Vec<(String, DataType)> {
        let types =
            self.are_numbers.iter().map(|are_numbers| if *are_numbers { DataType::Int64 } else { DataType::Utf8 });
        self.keys.unwrap_or_default().into_iter().zip(types.collect::<Vec<_>>()).collect()
    }
}
