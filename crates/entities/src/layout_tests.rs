//! Checks the layouts of messages and records against their golden file.

use starling_core::wire::PROTOCOL_VERSION;
use starling_testing::layouts::{assert_layouts, layout_of};

use crate::{record, wire};

#[test]
fn messages_keep_their_layouts() {
    let layouts = [
        layout_of::<wire::ToHost<'_>>(),
        layout_of::<wire::ToRouter<'_>>(),
        layout_of::<wire::ToCoordinator>(),
        layout_of::<wire::FromCoordinator>(),
        layout_of::<record::Record>(),
    ];
    assert_layouts("entities", PROTOCOL_VERSION, layouts);
}
