//! Checks the layering: each module imports only modules that precede it in the table in `lib.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const LIB: &str = include_str!("lib.rs");

/// The modules in the order in which the crate's documentation names them.
fn order() -> Vec<&'static str> {
    let rows = LIB.lines().filter_map(|line| line.strip_prefix("//! | "));
    rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect()
}

/// The source files under a directory, except tests, which may import anything.
fn source_files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.file_stem().is_some_and(|stem| stem != "tests"));
    let files = paths.flat_map(|path| if path.is_dir() { source_files(&path) } else { vec![path] });
    files.filter(|file| file.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// The tokens of a file, without comment lines and the trailing test module.
fn tokenize(text: &str) -> Vec<&str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut tokens = Vec::new();
    for mut rest in code.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        while let Some(first) = rest.chars().next() {
            let word_len = rest.find(|letter| !is_word(letter)).unwrap_or(rest.len());
            let len = if rest.starts_with("::") { 2 } else { word_len.max(first.len_utf8()) };
            tokens.push(&rest[..len]);
            rest = rest[len..].trim_start();
        }
    }
    tokens
}

/// Consumes a path from `tokens`, and returns its brace expansions, each prefixed with `path`.
fn parse_paths<'a>(tokens: &mut &[&'a str], mut path: Vec<&'a str>) -> Vec<Vec<&'a str>> {
    while let [segment, "::", rest @ ..] = *tokens {
        path.push(segment);
        *tokens = rest;
    }
    let [last, rest @ ..] = *tokens else { return vec![path] };
    *tokens = rest;
    if *last != "{" {
        path.push(last);
        return vec![path];
    }
    let mut paths = Vec::new();
    loop {
        match *tokens {
            [] => return paths,
            ["}", rest @ ..] => {
                *tokens = rest;
                return paths;
            }
            [",", rest @ ..] | ["as", _, rest @ ..] => *tokens = rest,
            _ => paths.extend(parse_paths(tokens, path.clone())),
        }
    }
}

/// The module or crate that defines each name that `lib.rs` re-exports.
fn reexports() -> BTreeMap<&'static str, &'static str> {
    let tokens = tokenize(LIB);
    let starts = (1..tokens.len()).filter(|position| tokens[position - 1] == "use");
    let paths = starts.flat_map(|position| parse_paths(&mut &tokens[position..], Vec::new()));
    let ends = |mut path: Vec<&'static str>| {
        path.retain(|segment| !["self", "crate"].contains(segment));
        (path[path.len() - 1], path[0])
    };
    paths.map(ends).collect()
}

/// The top-level names through which a module imports anything. `*` stands for all of them.
fn imported_names<'a>(module: &[&'a str], text: &'a str) -> BTreeSet<&'a str> {
    let tokens = tokenize(text);
    let is_start = |position: &usize| {
        matches!(tokens[*position..], ["crate" | "super" | "self", "::" | "as", ..])
            && (*position == 0 || tokens[position - 1] != "::")
    };
    let paths =
        (0..tokens.len()).filter(is_start).flat_map(|position| parse_paths(&mut &tokens[position..], Vec::new()));
    let first_name = |path: Vec<&'a str>| {
        let mut resolved = module.to_vec();
        for segment in path {
            match segment {
                "crate" => resolved.clear(),
                "super" => resolved.truncate(resolved.len().saturating_sub(1)),
                "self" => {}
                name => resolved.push(name),
            }
        }
        resolved.first().copied().unwrap_or("*")
    };
    paths.map(first_name).collect()
}

/// The later modules that a file imports. `file` is its path below `src`, without the extension.
fn later_imports<'a>(file: &'a str, text: &'a str) -> Vec<&'a str> {
    let module: Vec<&str> = file.split('/').filter(|name| *name != "mod").collect();
    let (order, reexports) = (order(), reexports());
    // The root and the helpers of tests have no layer.
    let Some(layer) = order.iter().position(|name| *name == module[0]) else { return Vec::new() };
    let modules = imported_names(&module, text).into_iter().map(|name| reexports.get(name).copied().unwrap_or(name));
    modules.filter(|name| *name == "*" || order[layer + 1..].contains(name)).collect()
}

#[test]
fn no_module_imports_one_that_builds_on_it() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut violations = Vec::new();
    for path in source_files(&src) {
        let (file, text) = (path.strip_prefix(&src).unwrap().with_extension(""), fs::read_to_string(&path).unwrap());
        let later = later_imports(file.to_str().unwrap(), &text);
        violations.extend(later.iter().map(|later| format!("{} imports {later}", path.display())));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn the_documentation_names_each_module_once() {
    let tokens = tokenize(LIB);
    let is_declared =
        |position: &usize| tokens[position - 1] == "mod" && !tokens[..position - 1].ends_with(&["(", "test", ")", "]"]);
    let mut declared: Vec<&str> = (1..tokens.len()).filter(is_declared).map(|position| tokens[position]).collect();
    let mut named = order();
    declared.sort_unstable();
    named.sort_unstable();
    assert_eq!(named, declared);
}

#[test]
fn a_wrong_import_is_found_however_it_is_written() {
    for (file, code, later) in [
        ("node/mod", "use crate::run::Run;", "run"),
        ("node/mod", "use crate::{grid::{Cuts, Grid as Blocks},\n run};", "run"),
        ("node/mod", "use super::run::Run;", "run"),
        ("node/views", "use super::super::run::Run;", "run"),
        ("node/views", "use super::{Node, super::run::Run};", "run"),
        ("node/views", "fn run() { crate::run::held(array) }", "run"),
        ("node/views", "use crate::{DType, Grid, AnyArray};", "handle"),
        ("sizes", "use crate::Axes;", "node"),
        ("sizes", "use super::All;", "node"),
        ("sizes", "use crate::*;", "*"),
        ("sizes", "use crate as root;", "*"),
    ] {
        assert_eq!(later_imports(file, code), [later], "{code}");
    }
    let allowed = "/// See [`crate::Array`].\nuse super::Node;\npub(crate) use crate::{Grid, view::View};";
    assert!(later_imports("node/views", allowed).is_empty());
}
