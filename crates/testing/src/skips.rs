//! Records that a test cannot run here, which the test runner would report as a pass. Scripts use `.ci/skip`.

use std::fs::OpenOptions;
use std::io::Write;
use std::panic::Location;
use std::path::Path;

/// Records that the current test, or a part of it, cannot run here. The caller then returns, or leaves that part out.
///
/// `need` is a short id of what is missing, such as `mounts`. If the variable `STARLING_SKIPS` names a file, the line
/// `NEED<TAB>TEST<TAB>REASON` is appended to it. `./test` lists these lines, and CI accepts only the needs in
/// `.ci/allowed-skips`.
///
/// # Panics
/// If the line cannot be written, since the test would then count as passed.
#[track_caller]
pub fn skip(need: &str, reason: &str) {
    let caller = Location::caller();
    eprintln!("skipped: {reason}");
    let Some(file) = std::env::var_os("STARLING_SKIPS").filter(|file| !file.is_empty()) else { return };
    let test = std::env::var("NEXTEST_TEST_NAME")
        .ok()
        .or_else(|| std::thread::current().name().map(str::to_owned))
        .unwrap_or_else(|| caller.to_string());
    append_record(Path::new(&file), [need, &test, reason]);
}

/// Appends the line in one write, so that the lines of concurrent tests do not mix.
#[track_caller]
fn append_record(file: &Path, fields: [&str; 3]) {
    let line = fields.map(|field| field.replace(['\t', '\r', '\n'], " ")).join("\t") + "\n";
    let opened = OpenOptions::new().create(true).append(true).open(file);
    if let Err(error) = opened.and_then(|mut opened| opened.write_all(line.as_bytes())) {
        panic!("the skip cannot be recorded in {}: {error}", file.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_skip_appends_one_line_of_three_fields() {
        let file = std::env::temp_dir().join(format!("starling-skips-{}", std::process::id()));
        std::fs::write(&file, "root\tearlier\tnot root\n").unwrap();
        append_record(&file, ["numpy", "later", "pip says:\r\n\tno"]);
        let lines = std::fs::read_to_string(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        assert_eq!(lines, "root\tearlier\tnot root\nnumpy\tlater\tpip says:   no\n");
    }

    #[test]
    #[should_panic(expected = "the skip cannot be recorded")]
    fn a_skip_that_cannot_be_recorded_fails_its_test() {
        append_record(&std::env::temp_dir(), ["root", "a test", "not root"]);
    }
}
