//! Files of posts with known facts.

use std::fs;
use std::path::Path;

/// A file of posts, and the facts in the `counts.json` beside it.
pub(crate) struct KnownPosts {
    pub(crate) path: String,
    pub(crate) truths: serde_json::Value,
}

/// The posts in the tests of `collections`, and those of a real site if they lie beside the repository.
pub(crate) fn known_posts() -> Vec<KnownPosts> {
    let mut folders = vec![concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/bag/tests/posts")];
    let real = concat!(env!("CARGO_MANIFEST_DIR"), "/../../shared/data");
    if Path::new(real).is_dir() {
        folders.push(real);
    } else {
        starling_testing::skip("real-posts", &format!("the posts of a real site, since there is no {real}"));
    }
    let known = |folder: &str| {
        let truths = fs::read(format!("{folder}/counts.json")).unwrap();
        KnownPosts { path: format!("{folder}/posts.csv"), truths: serde_json::from_slice(&truths).unwrap() }
    };
    folders.into_iter().map(known).collect()
}
