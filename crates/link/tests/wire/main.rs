//! Checks the wire format of link messages against its golden file.

use starling_core::wire::PROTOCOL_VERSION;
use starling_core::{coordination, directory, protocol, record, registry};
use starling_testing::layouts::{assert_layouts, layout_of};

#[test]
fn messages_keep_their_layouts() {
    let layouts = [
        layout_of::<starling_link::Hello>(),
        layout_of::<starling_link::Welcome>(),
        layout_of::<starling_link::VoteRelease>(),
        layout_of::<starling_link::NodeStatus>(),
        layout_of::<starling_link::DataReport>(),
        layout_of::<starling_link::WorkerVitals>(),
        layout_of::<starling_link::LogLine>(),
        layout_of::<starling_link::DashboardAddress>(),
        layout_of::<starling_runtime::mesh::AccessReport>(),
        layout_of::<starling_runtime::profile::ProfileTable>(),
        // The envelopes contain the base messages.
        layout_of::<protocol::ClientMessage>(),
        layout_of::<protocol::ClientReply>(),
        layout_of::<protocol::WorkerMessage>(),
        layout_of::<protocol::WorkerOrder>(),
        layout_of::<coordination::FromSession>(),
        layout_of::<coordination::ToSession>(),
        layout_of::<directory::FromNode>(),
        layout_of::<directory::ToNode>(),
        layout_of::<registry::Delta>(),
        layout_of::<record::Protocol10Entry>(),
        layout_of::<protocol::EntityOverview>(),
    ];
    assert_layouts("link", PROTOCOL_VERSION, layouts);
}
