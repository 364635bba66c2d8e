//! The messages on links against their golden file.

use starling_core::{coordination, directory, ledger, registry, scaling, share, wire};
use starling_layouts::{assert_layouts, layout_of};

#[test]
fn messages_keep_their_layouts() {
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
    assert_layouts("link", layouts);
}
