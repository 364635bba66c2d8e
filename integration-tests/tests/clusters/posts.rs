//! Fixtures: files of Stack Exchange posts with known counts.

use std::fs;

/// A file of posts, and the facts in the `counts.json` beside it.
pub(crate) struct KnownPosts {
    pub(crate) path: String,
    pub(crate) expected: serde_json::Value,
}

/// The posts of each of the [`starling_testing::posts_folders`].
pub(crate) fn known_posts() -> Vec<KnownPosts> {
    let load = |directory: String| {
        let expected = fs::read(format!("{directory}/counts.json")).unwrap();
        KnownPosts { path: format!("{directory}/posts.csv"), expected: serde_json::from_slice(&expected).unwrap() }
    };
    starling_testing::posts_folders().into_iter().map(load).collect()
}
