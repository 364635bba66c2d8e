//! Unary gRPC calls to etcd. The crate `etcd-client` would need `protoc` to build.

use anyhow::Context;
use bytes::{BufMut, Bytes};
use h2::client::SendRequest;
use prost::Message;
use tokio::net::TcpStream;

/// The prefix of a message: a byte that says whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// Flow control must not limit the answers.
const WINDOW_BYTES: u32 = 1 << 24;

pub(crate) struct Connection {
    address: String,
    requests: SendRequest<Bytes>,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) =
            h2::client::Builder::new().initial_connection_window_size(WINDOW_BYTES).handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Connection { address: address.to_owned(), requests })
    }

    /// Calls a method such as `KV/Txn`.
    pub(crate) async fn call<R: Message + Default>(&self, method: &str, request: &impl Message) -> anyhow::Result<R> {
        let mut frame = Vec::with_capacity(PREFIX_BYTES + request.encoded_len());
        frame.put_u8(0);
        frame.put_u32(request.encoded_len().try_into()?);
        request.encode(&mut frame)?;
        let head = http::Request::post(format!("http://{}/etcdserverpb.{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut request_body) = self.requests.clone().ready().await?.send_request(head, false)?;
        request_body.send_data(frame.into(), true)?;

        let (head, mut body) = response.await?.into_parts();
        let mut frame = Vec::new();
        while let Some(part) = body.data().await.transpose()? {
            body.flow_control().release_capacity(part.len())?;
            frame.extend_from_slice(&part);
        }
        // The status of a call without an answer may be in its headers.
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        let refusal = || format!("etcd has refused {method}: {:?}", trailers.get("grpc-message"));
        Ok(R::decode(frame.get(PREFIX_BYTES..).with_context(refusal)?)?)
    }
}
