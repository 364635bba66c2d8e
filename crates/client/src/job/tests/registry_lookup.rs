//! Tests of registry lookups for missing outputs.

use starling_core::ids::{Attempt, NodeId};
use starling_runtime::mesh::{MeshEvent, parse_addr};
use tokio::time::timeout;

use super::*;
use crate::job::registry_lookup::CONCURRENT_LOOKUPS_MAX;
use starling_link::question;

#[tokio::test]
async fn concurrent_registry_lookups_are_bounded() {
    let member = MemberInfo { name: "node".into(), role: Role::Worker, room: 0, keeps: false };
    let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
    let config = MeshConfig { keypair: None, listen, secret: None, member, limits: MeshLimits::default() };
    let (node, mut events) = Mesh::start(config, Arc::new(NoOutputs)).await.unwrap();
    let client = client().await;
    client.mesh().join(&node.listen_addrs()[0]).await.unwrap();
    client.mesh().met(|member| member.node == node.node()).await;

    let lookup_task = tokio::spawn(async move {
        let missing = (0..4 * CONCURRENT_LOOKUPS_MAX as u32).map(|index| TaskId::new(JOB, index));
        let lookups: Vec<_> = missing.map(|task| client.fetch_via_registry(task, Attempt(1), &[])).collect();
        futures::future::join_all(lookups).await
    });
    let mut request_count = 0;
    while !lookup_task.is_finished() {
        let mut links = Vec::new();
        // Hold back all replies until no new requests arrive.
        while let Ok(Some(event)) = timeout(Duration::from_millis(200), events.recv()).await {
            if let MeshEvent::Link { link, .. } = event {
                links.push(link);
            }
        }
        assert!(links.len() <= CONCURRENT_LOOKUPS_MAX, "{} concurrent lookups", links.len());
        request_count += links.len();
        for link in links {
            tokio::spawn(async move { question::answer(link, async { Vec::<NodeId>::new() }).await });
        }
    }
    assert!(request_count > CONCURRENT_LOOKUPS_MAX, "only {request_count} lookups were made");
    assert!(lookup_task.await.unwrap().iter().all(Option::is_none));
}
