//! Checks the wire format of messages between the Python hosts of different nodes against its golden file.

use starling_core::wire::PROTOCOL_VERSION;
use starling_testing::layouts::{assert_layouts, layout_of};

use crate::plugins::registry::Registry;
use crate::requests::{Answer, Request};
use crate::state::mailbox::{Download, Invoke, Upload};

#[test]
fn messages_keep_their_layouts() {
    let layouts = [
        layout_of::<Request>(),
        layout_of::<Answer>(),
        layout_of::<Registry>(),
        layout_of::<Invoke>(),
        layout_of::<Upload>(),
        layout_of::<Download>(),
    ];
    assert_layouts("pyhost", PROTOCOL_VERSION, layouts);
}
