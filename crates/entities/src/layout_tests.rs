//! Checks the layouts of messages and records against their golden file.

use starling_core::wire::PROTOCOL_VERSION;
use starling_testing::layouts::{assert_layouts, layout_of};

use crate::admin::wire::{AdminRequest, AdminResponse, Refusal};
use crate::coordinator::feeds::Feed;
use crate::coordinator::versions::TypeVersions;
use crate::{envelope, idempotency, mail, record, suspicions, wire};

#[test]
fn messages_keep_their_layouts() {
    let layouts = [
        layout_of::<wire::ToHost<'_>>(),
        layout_of::<wire::ToRouter<'_>>(),
        layout_of::<wire::ToCoordinator>(),
        layout_of::<wire::FromCoordinator>(),
        layout_of::<record::Record>(),
        layout_of::<record::Additions>(),
        layout_of::<(suspicions::Suspicions, mail::MailCounts, TypeVersions)>(),
        layout_of::<(AdminRequest, AdminResponse, Refusal)>(),
        layout_of::<(envelope::Envelope, record::Unfinished, idempotency::StoredKey, Feed)>(),
    ];
    assert_layouts("entities", PROTOCOL_VERSION, layouts);
}
