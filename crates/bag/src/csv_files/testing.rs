//! CSV files with known contents, for the tests of bags and of tables.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

/// A posts file, and its expected statistics from the adjacent `counts.json`.
#[allow(clippy::exhaustive_structs)]
pub struct KnownPosts {
    pub path: String,
    pub truths: serde_json::Value,
}

/// The posts in `tests/posts`, and those of a real site if they lie next to the repository.
pub fn known_posts() -> Vec<KnownPosts> {
    let mut directories = vec![concat!(env!("CARGO_MANIFEST_DIR"), "/tests/posts")];
    let real_site = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../shared/data");
    if Path::new(real_site).is_dir() {
        directories.push(real_site);
    } else {
        starling_testing::skip("real-posts", &format!("the posts of a real site, since there is no {real_site}"));
    }
    let load = |directory: &str| {
        let truths = fs::read(format!("{directory}/counts.json")).unwrap();
        KnownPosts { path: format!("{directory}/posts.csv"), truths: serde_json::from_slice(&truths).unwrap() }
    };
    directories.into_iter().map(load).collect()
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
