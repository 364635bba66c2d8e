//! CSV files with known contents, for the tests of bags and of tables.

#![allow(clippy::unwrap_used)]

use std::fs;

/// A posts file, and its expected statistics from the adjacent `counts.json`.
pub struct KnownPosts {
    pub path: String,
    pub truths: serde_json::Value,
}

/// The posts of each of the [`starling_testing::posts_folders`].
pub fn known_posts() -> Vec<KnownPosts> {
    let load = |directory: String| {
        let truths = fs::read(format!("{directory}/counts.json")).unwrap();
        KnownPosts { path: format!("{directory}/posts.csv"), truths: serde_json::from_slice(&truths).unwrap() }
    };
    starling_testing::posts_folders().into_iter().map(load).collect()
}

/// The rows as a CSV file.
pub fn written(rows: &[Vec<String>], crlf: bool, last_newline: bool) -> Vec<u8> {
    let terminator = if crlf { csv::Terminator::CRLF } else { csv::Terminator::Any(b'\n') };
    let mut writer = csv::WriterBuilder::new().terminator(terminator).from_writer(Vec::new());
    for row in rows {
        writer.write_record(row).unwrap();
    }
    let mut bytes = writer.into_inner().unwrap();
    if !last_newline {
        bytes.truncate(bytes.len() - if crlf { 2 } else { 1 });
    }
    bytes
}
