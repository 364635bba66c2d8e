//! Help texts and messages use the name that the command was invoked by (`argv[0]`).

use std::fs;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;

const NAMES: [&str; 2] = ["starling", "node"];

/// A symlink to the program, in a home directory of its own.
struct Alias {
    home: TempDir,
    path: String,
}

impl Alias {
    /// `path` is relative to the home directory.
    fn new(path: &str) -> Alias {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        symlink(env!("CARGO_BIN_EXE_node"), &path).unwrap();
        Alias { home, path: path.to_str().unwrap().to_owned() }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = program(self.home.path(), &self.path);
        command.args(args).current_dir(self.home.path());
        command
    }

    /// The standard output of a command that must succeed.
    fn output(&self, args: &[&str]) -> String {
        let output = self.command(args).stdout(Stdio::piped()).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Fails if the text names the command `node`, in backticks or in an example. The noun may occur.
fn assert_no_node_command(text: &str) {
    for line in text.lines() {
        assert!(!line.contains("`node") && !line.replace('\\', "").contains("node --"), "{line}");
    }
}

/// The subcommands that a help text lists, without `help`.
fn subcommands(help: &str) -> Vec<&str> {
    let list = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // A continued description is indented further, so its first word is empty.
    let names = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty() && *name != "help").collect()
}

/// Checks the short and long help of a subcommand, recursively. Returns the number of checked commands.
fn check_help_of_starling(alias: &Alias, words: &[&str]) -> usize {
    let usage = format!("Usage: starling {}", words.join(" "));
    let helps = ["-h", "--help"].map(|option| alias.output(&[words, &[option][..]].concat()));
    for help in &helps {
        assert!(help.contains(&usage), "{help}");
        assert_no_node_command(help);
    }
    let children = subcommands(&helps[1]).into_iter();
    1 + children.map(|name| check_help_of_starling(alias, &[words, &[name][..]].concat())).sum::<usize>()
}

#[test]
fn no_help_of_starling_names_the_command_node() {
    let count = check_help_of_starling(&Alias::new("starling"), &[]);
    assert!(count > 20, "only {count} commands were found");
}

#[test]
fn version_and_examples_use_the_invoked_name() {
    for name in NAMES {
        let alias = Alias::new(name);
        assert_eq!(alias.output(&["--version"]), format!("{name} {}\n", env!("CARGO_PKG_VERSION")));
        let help = alias.output(&["--help"]);
        assert!(help.contains(&format!("\n  {name} --role scheduler\n  {name} --join ")), "{help}");
        let help = alias.output(&["cancel", "--help"]);
        assert!(help.contains(&format!("as `{name} jobs` prints it")), "{help}");
    }
}

#[test]
fn error_hints_use_the_invoked_name() {
    let cases: [(&[&str], &str); 4] = [
        (&["cancel", "x"], "jobs"),
        (&["status", "--join", "starling://cut"], "ticket"),
        (&["status", "--join", "127.0.0.1:1", "--secret-file", "missing"], "--role scheduler"),
        // This error comes from a worker in a process of its own.
        (&["--nworkers", "1", "--no-listen", "--join", "127.0.0.1:1", "--secret-file", "missing"], "--role scheduler"),
    ];
    for name in NAMES {
        let alias = Alias::new(name);
        for (args, hint) in cases {
            let error = NodeProcess::start(alias.command(args)).wait_for_line("error: ");
            assert!(error.contains(&format!("`{name} {hint}`")), "{args:?}: {error}");
        }
    }
}

#[test]
fn the_banner_uses_the_invoked_name_across_a_restart() {
    let args = ["--role", "scheduler", "--listen", LOOPBACK, "--no-data-dir", "--lifetime", "2s", "--lifetime-restart"];
    for name in NAMES {
        let alias = Alias::new(name);
        let scheduler = NodeProcess::start(alias.command(&args));
        for _ in 0..2 {
            scheduler.wait_for_line("is ready");
            let advice = scheduler.wait_for_line("also run here");
            assert!(advice.contains(&format!("here: {name} --join ")), "{advice}");
        }
    }
}

#[test]
fn completions_and_man_pages_use_the_invoked_name_unless_overridden() {
    for (name, option) in [("starling", None), ("node", Some("--name=starling"))] {
        let alias = Alias::new(name);
        let completions = alias.output(&[&["completions", "fish"][..], option.as_slice()].concat());
        assert!(
            completions.contains("complete -c starling") && completions.contains("`starling jobs"),
            "{completions}"
        );
        assert_no_node_command(&completions);

        alias.output(&[&["man", "man1"][..], option.as_slice()].concat());
        let directory = alias.home.path().join("man1");
        assert!(fs::read_to_string(directory.join("starling-cancel.1")).unwrap().contains("`starling jobs"));
        for page in fs::read_dir(directory).unwrap() {
            assert_no_node_command(&fs::read_to_string(page.unwrap().path()).unwrap());
        }
    }
}

#[test]
fn control_characters_of_the_name_do_not_reach_the_terminal() {
    let alias = Alias::new("a\u{1b}[2Jb");
    assert!(alias.output(&["--version"]).starts_with("a\u{fffd}[2Jb "));
    assert!(alias.output(&["--help"]).contains("Usage: a\u{fffd}[2Jb "));
}

#[test]
fn only_a_binary_copied_by_ssh_inherits_the_name_of_its_launcher() {
    for (path, expected) in [(".cache/starling/node-0123456789abcdef", "starling "), ("my-node", "my-node ")] {
        let alias = Alias::new(path);
        let mut command = alias.command(&["--version"]);
        let version = command.env("STARLING_STARTED_BY", "starling").stdout(Stdio::piped()).output().unwrap().stdout;
        assert!(version.starts_with(expected.as_bytes()), "{}", String::from_utf8_lossy(&version));
    }
}
