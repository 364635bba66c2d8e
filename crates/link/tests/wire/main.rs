//! The layouts of messages must be those in the golden file of their protocol.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod layout;

use std::collections::BTreeSet;
use std::path::Path;

use starling_core::wire::PROTOCOL_VERSION;
use starling_core::{coordination, directory, ledger, registry, scaling, share, wire};

use self::layout::layout_of;

fn messages() -> BTreeSet<String> {
    let layouts = [
        layout_of::<starling_link::Hello>(),
        layout_of::<starling_link::Welcome>(),
        layout_of::<starling_link::NodeStatus>(),
        layout_of::<starling_link::DataReport>(),
        layout_of::<starling_link::WorkerVitals>(),
        layout_of::<starling_link::LogLine>(),
        layout_of::<starling_link::DashboardAddress>(),
        layout_of::<starling_runtime::mesh::AccessReport>(),
        layout_of::<starling_runtime::profile::ProfileTable>(),
        layout_of::<wire::FromClient>(),
        layout_of::<wire::ToClient>(),
        layout_of::<wire::FromWorker>(),
        layout_of::<wire::ToWorker>(),
        layout_of::<coordination::FromSession>(),
        layout_of::<coordination::ToSession>(),
        layout_of::<directory::FromNode>(),
        layout_of::<directory::ToNode>(),
        layout_of::<registry::Delta>(),
        layout_of::<ledger::Entry>(),
        // These are packed into strings of other messages.
        layout_of::<scaling::Demand>(),
        layout_of::<share::JobShare>(),
    ];
    layouts.into_iter().flatten().collect()
}

#[test]
fn no_message_changes_within_a_protocol() {
    let name = format!("protocol-{PROTOCOL_VERSION}.txt");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/wire").join(&name);
    let present = messages();
    if !path.exists() {
        std::fs::write(&path, present.into_iter().map(|line| line + "\n").collect::<String>()).unwrap();
        panic!("{name} was missing and has been written: commit it");
    }
    let golden: BTreeSet<String> = std::fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
    let signed = |line: &String| format!("{} {line}\n", if golden.contains(line) { '-' } else { '+' });
    let changes: String = golden.symmetric_difference(&present).map(signed).collect();
    assert!(changes.is_empty(), "raise PROTOCOL_VERSION, or edit {name} if only names have changed:\n{changes}");
}
