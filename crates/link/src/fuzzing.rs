//! Fuzz targets for the link messages that no state machine handles.

use bytes::Bytes;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::ClientReply;
use starling_core::wire::ToClient;
use starling_core::{coordination, directory};
use starling_runtime::mesh::AccessReport;
use starling_testing::fuzzing::{decoder, encode, generate_encoded, round_trip};

use crate::message_receiver::{strip_term, take_messages};
use crate::{DashboardAddress, DataReport, Hello, LogLine, NodeStatus, Welcome, WorkerVitals};

starling_testing::watch_allocations!();

decoder!(greetings, "nodes", [generate_encoded::<Hello>(), generate_encoded::<Welcome>()].concat());

fn greetings(bytes: &[u8]) {
    round_trip::<Hello>(bytes).map(|hello| hello.terms());
    if let Some(Welcome::Refused(refusal)) = round_trip(bytes) {
        drop(refusal.to_string());
    }
}

decoder!(
    answers_of_nodes,
    "nodes",
    [
        generate_encoded::<NodeStatus>(),
        generate_encoded::<DataReport>(),
        generate_encoded::<WorkerVitals>(),
        generate_encoded::<Vec<LogLine>>(),
        generate_encoded::<DashboardAddress>(),
        generate_encoded::<AccessReport>(),
    ]
    .concat()
);

fn answers_of_nodes(bytes: &[u8]) {
    round_trip::<NodeStatus>(bytes);
    round_trip::<DataReport>(bytes);
    round_trip::<WorkerVitals>(bytes);
    round_trip::<Vec<LogLine>>(bytes);
    round_trip::<DashboardAddress>(bytes);
    round_trip::<AccessReport>(bytes);
}

decoder!(
    answers_of_leaders,
    "nodes",
    [
        generate_encoded::<ToClient>(),
        generate_encoded::<coordination::ToSession>(),
        generate_encoded::<directory::ToNode>(),
    ]
    .concat()
);

fn answers_of_leaders(bytes: &[u8]) {
    match round_trip(bytes) {
        Some(ToClient::Failed { failure, .. }) => drop(failure.to_string()),
        Some(ToClient::Explained { explanation, .. }) => drop(explanation.to_string()),
        _ => {}
    }
    round_trip::<coordination::ToSession>(bytes);
    round_trip::<directory::ToNode>(bytes);
}

decoder!(frames, "nodes", {
    let messages = [generate_encoded::<ToClient>(), generate_encoded::<ClientReply>()].concat();
    messages.chunks(3).map(|it| [encode(&Term(1)), it.concat()].concat()).collect::<Vec<_>>()
});

fn frames(bytes: &[u8]) {
    let peer = NodeId::default();
    let Ok(mut rest) = strip_term(&Bytes::copy_from_slice(bytes), Term(1), peer) else { return };
    while !rest.is_empty() {
        let before = rest.len();
        let Ok(messages) = take_messages::<ClientReply>(&mut rest, peer) else { break };
        assert!(!messages.is_empty() && rest.len() + messages.len() <= before);
    }
}
