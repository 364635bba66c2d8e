//! Fixtures: files of Stack Exchange posts with known counts.

use std::fs;
use std::path::Path;

/// A file of posts, and the facts in the `counts.json` beside it.
pub(crate) struct KnownPosts {
    pub(crate) path: String,
    pub(crate) expected: serde_json::Value,
}

/// The posts in the tests of `collections`, plus a real site's posts if they are found next to the repository.
pub(crate) fn known_posts() -> Vec<KnownPosts> {
    let mut directories = vec![concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/bag/tests/posts")];
    let real = concat!(env!("CARGO_MANIFEST_DIR"), "/../../shared/data");
    if Path::new(real).is_dir() {
        directories.push(real);
    } else {
        starling_testing::skip("real-posts", &format!("the posts of a real site, since there is no {real}"));
    }
    let load = |directory: &str| {
        let expected = fs::read(format!("{directory}/counts.json")).unwrap();
        KnownPosts { path: format!("{directory}/posts.csv"), expected: serde_json::from_slice(&expected).unwrap() }
    };
    directories.into_iter().map(load).collect()
}
