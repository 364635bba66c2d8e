//! The modules of this crate import each other in one direction only.

use std::fs;
use std::path::{Path, PathBuf};

/// The modules in the order in which the crate's documentation names them.
const ORDER: [&str; 6] = ["data_dir", "node_config", "metrics", "node", "embedded", "testing"];

/// The source files of a module, which is a file or a directory.
fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|extension| extension != "rs") => Vec::new(),
        Err(_) => vec![path.with_extension("rs")],
    }
}

#[test]
fn no_module_imports_one_that_builds_on_it() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut violations = Vec::new();
    for (number, module) in ORDER.iter().enumerate() {
        for file in files(&src.join(module)) {
            let text = fs::read_to_string(&file).unwrap();
            // Tests may import everything.
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let later = ORDER[number + 1..].iter().filter(|later| code.contains(&format!("crate::{later}::")));
            violations.extend(later.map(|later| format!("{} imports {later}", file.display())));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
