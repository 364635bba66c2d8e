//! The folders of Stack Exchange posts whose statistics are known.

use std::env;
use std::path::Path;

use crate::skip;

const REAL_POSTS_VARIABLE: &str = "STARLING_REAL_POSTS";

/// The repository's synthetic posts, and those of a real site if `STARLING_REAL_POSTS` names their folder. Each folder
/// has `posts.csv`, `Posts.xml`, and their statistics in `counts.json`.
///
/// Without the variable, this records a skip.
///
/// # Panics
///
/// If the variable is not the absolute path of such a folder.
pub fn posts_folders() -> Vec<String> {
    let mut folders = vec![concat!(env!("CARGO_MANIFEST_DIR"), "/../bag/tests/posts").to_owned()];
    match env::var(REAL_POSTS_VARIABLE) {
        Ok(folder) if !folder.is_empty() => {
            let path = Path::new(&folder);
            assert!(
                path.is_absolute() && path.join("counts.json").is_file(),
                "{REAL_POSTS_VARIABLE} is {folder:?}: set it to the absolute path of a folder with counts.json"
            );
            folders.push(folder);
        }
        _ => skip("real-posts", &format!("the posts of a real site, since {REAL_POSTS_VARIABLE} is not set")),
    }
    folders
}
