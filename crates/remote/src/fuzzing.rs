//! Fuzz target for the frames of the remote actor protocol.

use starling_testing::fuzzing::{decoder, encode_all, sequence};

use crate::protocol::end_reason::EndReason;
use crate::protocol::layout::{find_difference, layout_of_type};
use crate::protocol::wire::{NoReply, ToHost, ToSender, Version};

starling_testing::watch_allocations!();

decoder!(frames, "nodes", {
    let (target, message, ask, name, payload) = (1, 2, 3, "name", &b"payload"[..]);
    let to_host = [
        ToHost::Define { name, version: 1, schema: 2 },
        ToHost::Layout { layout: payload },
        ToHost::Bind { actor: 1 },
        ToHost::Tell { target, message, payload },
        ToHost::Ask { target, message, ask, payload },
        ToHost::Unbind { target },
        ToHost::StoreSnapshot { ask, name, version: Version::default(), state: payload },
    ];
    let why = NoReply::UnknownMessage { known: vec![1, 2] };
    let ended = ToSender::Ended { target, reason: EndReason::Panicked { message: Some(name.to_owned()) } };
    [encode_all(to_host), encode_all([ToSender::Reply { ask, payload }, ToSender::NoReply { ask, why }, ended])]
});

fn frames(bytes: &[u8]) {
    let to_host = encode_all(sequence::<ToHost<'_>>(bytes));
    assert_eq!(encode_all(sequence::<ToHost<'_>>(&to_host)), to_host);
    let to_sender = encode_all(sequence::<ToSender<'_>>(bytes));
    assert_eq!(encode_all(sequence::<ToSender<'_>>(&to_sender)), to_sender);
}

decoder!(layouts, "nodes", { [layout_of_type::<NoReply>(), layout_of_type::<(Version, Vec<EndReason>)>()] });

fn layouts(bytes: &[u8]) {
    find_difference(&layout_of_type::<NoReply>(), bytes);
}
