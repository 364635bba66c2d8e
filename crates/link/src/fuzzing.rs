//! The messages on links that no machine takes, with any content.

use starling_core::wire::ToClient;
use starling_core::{coordination, directory};
use starling_fuzzing::{decoder, invent_encoded, round_trip};
use starling_runtime::mesh::AccessReport;

use crate::{DashboardAddress, DataReport, Hello, LogLine, NodeStatus, Welcome, WorkerVitals};

decoder!(greetings, "nodes", [invent_encoded::<Hello>(), invent_encoded::<Welcome>()].concat());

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
        invent_encoded::<NodeStatus>(),
        invent_encoded::<DataReport>(),
        invent_encoded::<WorkerVitals>(),
        invent_encoded::<Vec<LogLine>>(),
        invent_encoded::<DashboardAddress>(),
        invent_encoded::<AccessReport>(),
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
    [invent_encoded::<ToClient>(), invent_encoded::<coordination::ToSession>(), invent_encoded::<directory::ToNode>(),]
        .concat()
);

fn answers_of_leaders(bytes: &[u8]) {
    match round_trip(bytes) {
        Some(ToClient::Report { report, .. }) => drop((report.as_demand(), report.as_shares())),
        Some(ToClient::Failed { failure, .. }) => drop(failure.to_string()),
        Some(ToClient::Explained { explanation, .. }) => drop(explanation.to_string()),
        _ => {}
    }
    round_trip::<coordination::ToSession>(bytes);
    round_trip::<directory::ToNode>(bytes);
}
