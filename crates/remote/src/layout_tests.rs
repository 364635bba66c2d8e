//! Checks the wire format of the remote actor protocol against its golden file.

use starling_core::wire::PROTOCOL_VERSION;
use starling_testing::layouts::{assert_layouts, layout_of};

use crate::deadlock::graph;
use crate::hosting::snapshots;
use crate::protocol::{layout, wire};
use crate::routing::route;

#[test]
fn messages_keep_their_layouts() {
    let layouts = [
        layout_of::<wire::ToHost<'_>>(),
        layout_of::<wire::ToSender<'_>>(),
        // These are payloads.
        layout_of::<wire::ActorInfo>(),
        layout_of::<wire::ClaimState>(),
        layout_of::<(graph::Blocked, graph::Wait)>(),
        layout_of::<snapshots::Snapshot>(),
        layout_of::<route::SerializedAddr>(),
        layout_of::<layout::Layout>(),
        layout_of::<layout::Extension>(),
        layout_of::<crate::ActorSeries>(),
    ];
    assert_layouts("remote", PROTOCOL_VERSION, layouts);
}
