//! The messages of the mesh, and the envelopes of values, against their golden file.

use starling_core::wire::PROTOCOL_VERSION;
use starling_testing::layouts::{assert_layouts, layout_of};

use super::{admission, block, bulk, net, relay, same_host, wire};

#[test]
fn messages_keep_their_layouts() {
    let streams = [net::ADMIT, net::LINK, net::BULK, net::RELAY].map(|name| format!("stream {name}"));
    let layouts = [
        streams.into(),
        layout_of::<admission::Proof>(),
        layout_of::<starling_membership::Process>(),
        layout_of::<wire::PeerMsg>(),
        layout_of::<relay::RelayHeader>(),
        layout_of::<bulk::BlockRequest>(),
        layout_of::<block::BlockHeader>(),
        layout_of::<same_host::Invitation>(),
        layout_of::<same_host::blocks::BufferLocation>(),
        layout_of::<crate::value::Encoded>(),
        layout_of::<crate::task::Arg>(),
    ];
    assert_layouts("mesh", PROTOCOL_VERSION, layouts);
}
