//! A browser at the cluster's port.

use starling_runtime::mesh::Protocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{Node, NodeSetup, with_deadline};

async fn request(node: &Node, method: &str) -> String {
    let Some(Protocol::Tcp(port)) = node.addr().iter().nth(1) else { panic!("no port") };
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(format!("{method} /private HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    with_deadline("the response", stream.read_to_string(&mut response)).await.unwrap();
    response
}

#[tokio::test]
async fn an_http_request_gets_a_pointer_to_the_dashboard() {
    let node = NodeSetup::scheduler().start().await;
    let response = request(&node, "GET").await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 400 ") && head.contains(&format!("Content-Length: {}\r\n", body.len())));
    assert!(body.contains("dashboard, by default on port 8787") && !response.contains("private"), "{body}");
    assert_eq!(request(&node, "HEAD").await, format!("{head}\r\n\r\n"));

    node.mesh.announce_dashboard(9000);
    assert!(request(&node, "POST").await.ends_with("This node serves the dashboard on port 9000.\n"));
    assert_eq!(NodeSetup::default().start().await.join(&node).await, node.id());
}
