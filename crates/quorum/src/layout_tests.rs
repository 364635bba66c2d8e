//! Checks the wire format of Raft messages against its golden file.

use starling_core::protocol::LedgerState;
use starling_core::wire::PROTOCOL_VERSION;
use starling_testing::layouts::{assert_layouts, layout_of};

use crate::wire;

#[test]
fn messages_keep_their_layouts() {
    let layouts = [
        [format!("PROTOCOL {}", wire::PROTOCOL)].into(),
        layout_of::<wire::RequestEnvelope>(),
        layout_of::<wire::QuorumAnswer>(),
        layout_of::<crate::health::HealthReport>(),
        // The bytes of a snapshot.
        layout_of::<LedgerState>(),
    ];
    assert_layouts("quorum", PROTOCOL_VERSION, layouts);
}
