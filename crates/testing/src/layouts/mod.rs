//! Golden-file tests for the wire layouts of messages between nodes.
//!
//! `golden/` has a file for each crate that defines messages. A line is a struct or a variant, after the protocol that
//! introduced it. The lines of earlier protocols must stay, because nodes of the previous protocol still send and read
//! them. `STARLING_UPDATE_LAYOUTS=1 ./test --no-doc keep_their_layouts` rewrites the lines of the current protocol.

mod tracer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

pub use self::tracer::layout_of;

/// The environment variable with which [`assert_layouts`] writes the golden file.
const UPDATE_VARIABLE: &str = "STARLING_UPDATE_LAYOUTS";

/// The protocol of the latest release. Its layouts are frozen, even while it is the current protocol.
const RELEASED_PROTOCOL: u32 = 15;

/// Compares lines from [`layout_of`] with `golden/{name}.txt`. `protocol` is the current protocol version.
///
/// # Panics
/// If they differ, with the remedy.
pub fn assert_layouts(name: &str, protocol: u32, layouts: impl IntoIterator<Item = BTreeSet<String>>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/{name}.txt"));
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let current = layouts.into_iter().flatten().collect();
    let updated = update(&text, &current, protocol).unwrap_or_else(|missing| {
        panic!(
            "nodes of the previous protocol need these layouts of {}. Restore them and add a variant to an envelope instead, or \
             edit the file if only names have changed:\n{}",
            path.display(),
            missing.join("\n")
        )
    });
    let (before, after): (BTreeSet<_>, BTreeSet<_>) = (text.lines().collect(), updated.lines().collect());
    let diff_line = |line: &&str| format!("{} {line}\n", if before.contains(line) { '-' } else { '+' });
    let changes: String = before.symmetric_difference(&after).map(diff_line).collect();
    assert!(
        changes.is_empty() || protocol > RELEASED_PROTOCOL,
        "messages have changed, but protocol {protocol} is released. Raise PROTOCOL_VERSION, or edit {} if only names \
         have changed:\n{changes}",
        path.display()
    );
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        return std::fs::write(&path, &updated).expect("the golden file can be written");
    }
    assert!(
        changes.is_empty(),
        "messages have changed. Send what is new only where `Link::protocol` allows it, and run \
         `{UPDATE_VARIABLE}=1 ./test --no-doc keep_their_layouts`:\n{changes}"
    );
}

/// Renders the golden file for the `current` layouts, attributing new lines to `protocol`. Fails with the layouts of
/// earlier protocols that are missing.
fn update(golden: &str, current: &BTreeSet<String>, protocol: u32) -> Result<String, Vec<String>> {
    let released: BTreeMap<&str, u32> = golden
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(since, layout)| (layout, since.parse().expect("a line begins with its protocol")))
        .filter(|(_, since)| *since < protocol)
        .collect();
    let missing: Vec<_> =
        released.keys().filter(|layout| !current.contains(**layout)).map(ToString::to_string).collect();
    if !missing.is_empty() {
        return Err(missing);
    }
    let since = |layout: &str| released.get(layout).copied().unwrap_or(protocol);
    let lines: BTreeSet<_> = current.iter().map(|layout| (since(layout), layout)).collect();
    Ok(lines.into_iter().map(|(since, layout)| format!("{since} {layout}\n")).collect())
}

#[cfg(test)]
#[allow(dead_code, reason = "only the layouts of these types are read")]
mod tests {
    use serde::Deserialize;

    use super::*;

    const GOLDEN: &str = "1 Load { tasks: u32 }\n1 Message 00 Ping()\n1 Message 01 Report(Load)\n";

    #[derive(Deserialize)]
    struct Load {
        tasks: u32,
    }

    #[test]
    fn an_appended_variant_is_listed_with_the_current_protocol() {
        #[derive(Deserialize)]
        enum Message<'a> {
            Ping,
            Report(Load),
            Greet(&'a str),
        }
        let updated = update(GOLDEN, &layout_of::<Message<'_>>(), 2);
        assert_eq!(updated, Ok(format!("{GOLDEN}2 Message 02 Greet(str)\n")));
    }

    #[test]
    #[should_panic(expected = "is released")]
    fn a_released_protocol_gets_no_new_layout() {
        assert_layouts("absent", RELEASED_PROTOCOL, [layout_of::<Load>()]);
    }

    #[test]
    fn an_inserted_variant_breaks_the_previous_protocol() {
        #[derive(Deserialize)]
        enum Message {
            Ping,
            Pong,
            Report(Load),
        }
        assert_eq!(update(GOLDEN, &layout_of::<Message>(), 2), Err(vec!["Message 01 Report(Load)".to_owned()]));
    }

    #[test]
    fn a_new_field_breaks_the_previous_protocol_but_not_the_current_one() {
        #[derive(Deserialize)]
        struct Load {
            tasks: u32,
            bytes: u64,
        }
        #[derive(Deserialize)]
        enum Message {
            Ping,
            Report(Load),
        }
        let current = layout_of::<Message>();
        assert_eq!(update(GOLDEN, &current, 2), Err(vec!["Load { tasks: u32 }".to_owned()]));
        assert_eq!(update(GOLDEN, &current, 1), Ok(GOLDEN.replace("u32", "u32, bytes: u64")));
    }
}
