//! Checks the commands in the README and under `docs`: their arguments parse, and queries over the files shown on a
//! page print the documented output.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The command names used in the docs.
const NAMES: [&str; 2] = ["node", "starling"];

/// A code block of a page, with the paragraph before it.
struct CodeBlock {
    language: String,
    text: String,
    preceding_text: String,
}

/// Each page with its code blocks.
fn pages() -> Vec<(PathBuf, Vec<CodeBlock>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let docs = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = docs.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    [root.join("README.md")].into_iter().chain(pages).map(|path| (path.clone(), blocks(&path))).collect()
}

fn blocks(page: &Path) -> Vec<CodeBlock> {
    let text = fs::read_to_string(page).unwrap();
    let pieces: Vec<&str> = text.split("```").collect();
    let blocks = pieces.as_chunks::<2>().0.iter().map(|[before, block]| {
        let (language, text) = block.split_once('\n').unwrap_or((block, ""));
        CodeBlock { language: language.to_owned(), text: text.to_owned(), preceding_text: before.trim().to_owned() }
    });
    blocks.collect()
}

/// The commands of the program in a block, without comments. In a block of text a command follows a `$`.
fn commands(block: &CodeBlock) -> Vec<&str> {
    let lines = block.text.lines().filter_map(|line| match block.language.as_str() {
        "sh" => Some(line.rsplit_once("| ").map_or(line, |(_, last)| last)),
        "text" => line.strip_prefix("$ "),
        _ => None,
    });
    let commands = lines.map(|line| line.split("  #").next().unwrap_or_default().trim());
    commands.filter(|command| command.split(' ').next().is_some_and(|name| NAMES.contains(&name))).collect()
}

/// The word after the program's name.
fn subcommand(command: &str) -> Option<&str> {
    command.split(' ').nth(1)
}

/// The words of a command, as a shell reads them.
fn words(command: &str) -> Vec<String> {
    let script = format!("set -f; printf '%s\\0' {command}");
    let printed = Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
    String::from_utf8(printed).unwrap().split_terminator('\0').map(str::to_owned).collect()
}

#[test]
fn every_documented_command_parses() {
    let mut count = 0;
    let mut failures = Vec::new();
    for (page, blocks) in pages() {
        for command in blocks.iter().flat_map(commands) {
            count += 1;
            // `node help` is an error that prints text.
            if subcommand(command) != Some("help")
                && !command.ends_with("--version")
                && let Err(error) = starling::cli::check(words(command))
            {
                failures.push(format!("{}: {command}\n{error}", page.display()));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(count > 30, "only {count} commands were found");
}

#[test]
#[cfg(feature = "frame")]
fn documented_queries_print_the_documented_output() {
    let mut count = 0;
    for (page, blocks) in pages() {
        let home = tempfile::tempdir().unwrap();
        for pair in blocks.windows(2) {
            // A sentence such as "Take this file, `sales.csv`:" names the file that a block contains.
            if let Some(name) = pair[0].preceding_text.strip_suffix("`:").and_then(|text| text.rsplit('`').next()) {
                fs::write(home.path().join(name), &pair[0].text).unwrap();
            }
            let [command] = commands(&pair[0])[..] else { continue };
            if subcommand(command) != Some("sql") || command.contains("--join") || pair[1].language != "text" {
                continue;
            }
            let output = Command::new(env!("CARGO_BIN_EXE_node"))
                .args(&words(command)[1..])
                .current_dir(home.path())
                .env("HOME", home.path())
                .output()
                .unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert_eq!(
                String::from_utf8_lossy(&output.stdout),
                pair[1].text,
                "{}: {command}\n{errors}",
                page.display()
            );
            count += 1;
        }
    }
    assert!(count > 0, "no page has a query with its output");
}
