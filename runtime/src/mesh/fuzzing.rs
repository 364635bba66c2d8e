//! Fuzz targets for the mesh's decoders.

use std::io::{self, Cursor};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use futures::{AsyncRead, AsyncWrite};
use starling_core::ids::{NodeId, TaskId};
use starling_membership::{Departure, Disconnect, Effect, Ident, Membership, Message, Report, State};
use starling_testing::fuzzing::{decoder, encode_all, generate_values, round_trip, sequence, sessions};
use tokio_util::compat::TokioAsyncReadCompatExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::access::{Admitted, Keyring, persistence};
use super::admission::{self, HandshakePeers, Plane};
use super::block::{BlockHeader, BlockShape, BlockStream, ReceivedBlock};
use super::bulk::BlockRequest;
use super::profile::MemberProfile;
use super::relay::{self, RelayHeader};
use super::wire::{LIMITS, PeerMsg};
use super::{MemberInfo, PeerAccount, Role, link};
use crate::fuzzing::{block_on, secret, ticket, values};

/// The limit of a block. A reader reserves addresses for a block's claimed length up to its limit.
pub(super) const BLOCK_BYTES_MAX: u64 = 1 << 20;

/// No stream here ever waits.
pub(super) const STALL: Duration = Duration::from_secs(60);

/// The keyrings of a node with the secret, and of one with a ticket.
static KEYRINGS: LazyLock<[Keyring; 2]> =
    LazyLock::new(|| [Keyring::new(Some(secret())), Keyring::new(Some(ticket().to_secret()))]);

/// A stream that reads `input`, and writes to `output`.
fn stream<'a>(input: &'a [u8], output: &'a mut Vec<u8>) -> impl AsyncRead + AsyncWrite + Unpin + 'a {
    tokio::io::join(input, output).compat()
}

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

decoder!(handshake, "handshake", {
    let mut samples = vec![Vec::new()];
    for _ in 0..3 {
        samples = samples.iter().flat_map(|input| answers_to(input)).collect();
        samples.sort_by_key(Vec::len);
        samples.dedup_by_key(|bytes| (bytes.len(), bytes.get(8).copied()));
    }
    samples
});

fn handshake(bytes: &[u8]) {
    answers_to(bytes);
}

/// The output of dialers and listeners that receive these bytes. Nonces are random, so no input is ever admitted.
fn answers_to(input: &[u8]) -> Vec<Vec<u8>> {
    let answers = KEYRINGS.iter().flat_map(|keyring| {
        let peers = HandshakePeers {
            keyring,
            me: node(0),
            peer: node(1),
            process: starling_membership::Process::default(),
            needs_latest: false,
        };
        let admit = |_| panic!("a recorded handshake was admitted");
        let (mut dialer, mut listener) = (Vec::new(), Vec::new());
        futures::executor::block_on(async {
            assert!(admission::dial(&mut stream(input, &mut dialer), &peers, Plane::Control, admit).await.is_err());
            assert!(admission::listen(&mut stream(input, &mut listener), &peers, admit).await.is_err());
        });
        [dialer, listener]
    });
    answers.collect()
}

decoder!(access_file, "handshake", {
    let revoked = vec![ticket().id().to_string()];
    [serde_json::json!({ "format": 1, "revoked": revoked, "retired": [secret().authority()] }).to_string()]
        .into_iter()
        .inspect(|sample| assert!(persistence::decode(sample.as_bytes()).is_ok()))
});

fn access_file(bytes: &[u8]) {
    drop(persistence::decode(bytes).map(|(revoked, _)| KEYRINGS[0].with_revoked(&revoked, SystemTime::now())));
}

decoder!(link_frames, "mesh", [framed([&b""[..], b"frame", &[7; 300]])]);

fn link_frames(bytes: &[u8]) {
    let frames = block_on(async {
        let io = tokio::io::join(Cursor::new(bytes.to_vec()), tokio::io::sink()).compat();
        let mut link = link::spawn(
            io,
            node(1),
            KEYRINGS[0].credentials(),
            PeerAccount::default(),
            LIMITS,
            CancellationToken::new(),
            &TaskTracker::new(),
        );
        let mut frames = Vec::new();
        while let Some(frame) = link.rx.recv().await {
            frames.push(frame);
        }
        frames
    });
    assert!(bytes.starts_with(&framed(frames.iter().map(|frame| &frame[..]))));
}

fn framed<'a>(frames: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    frames.into_iter().flat_map(|frame| [&(frame.len() as u32).to_le_bytes(), frame].concat()).collect()
}

fn member(number: u8, role: Role) -> Ident<MemberProfile> {
    let info = MemberInfo { name: "node".into(), role, room: 1, keeps: false };
    Ident::new(node(number), 1, MemberProfile { info, addrs: ticket().addrs()[..1].to_vec() })
}

decoder!(peer_messages, "mesh", peer_sessions());

/// A sequence of messages, each with its sender and the tenths of a second until the next. A sender from 128 on
/// hangs up after it.
fn peer_messages(bytes: &[u8]) {
    static ME: LazyLock<Ident<MemberProfile>> = LazyLock::new(|| member(0, Role::Auto));
    let (mut membership, mut now) = (Membership::new(ME.clone()), Duration::ZERO);
    (1..4).for_each(|peer| membership.connected(now, node(peer), peer == 1));
    for (sender, tenths, message) in sequence::<(u8, u8, PeerMsg)>(bytes) {
        let peer = node(1 + sender % 4);
        match round_trip(&message.encode()).expect("a message can be decoded") {
            PeerMsg::Gossip(message) => membership.receive(now, peer, &message),
            PeerMsg::Revoked(tickets) => drop(KEYRINGS[0].with_revoked(&tickets, SystemTime::now())),
            PeerMsg::Rotated(rotation) => KEYRINGS.iter().for_each(|keyring| drop(keyring.with_rotation(&rotation))),
            _ => {}
        }
        if sender >= 128 {
            membership.disconnected(now, peer, Disconnect::HungUp);
        }
        for _ in 0..tenths % 32 {
            now += Duration::from_millis(100);
            membership.tick(now, |_| false);
        }
        membership.take_effects();
        assert!(membership.member(node(0)).is_some(), "a node stays its own member");
    }
    membership.goodbye_message();
}

fn peer_sessions() -> Vec<Vec<u8>> {
    let members = [Role::Auto, Role::Scheduler, Role::Worker, Role::Client, Role::Service];
    let members: Vec<_> = (0..).zip(members).map(|(number, role)| member(number, role)).collect();
    let mut peer = Membership::new(members[1].clone());
    peer.connected(Duration::ZERO, node(0), true);
    let sent = peer.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Send { message, .. } => Some(message),
        _ => None,
    });
    let suspect = State::Suspect { accuser: 1, hung_up: false, slowness: 1 };
    let updates = [State::Alive, suspect, State::Down(Departure::Silent)].map(|state| {
        Message::News(members.iter().map(|ident| Report { ident: ident.clone(), version: 0, state }).collect())
    });
    let valid: Vec<_> = sent.chain(updates).map(|message| (0_u8, 5_u8, PeerMsg::Gossip(message))).collect();
    let arbitrary =
        generate_values().into_iter().map(PeerMsg::Gossip).chain(generate_values()).map(|message| (1, 20, message));
    let mut samples = sessions(&valid, &arbitrary.collect::<Vec<_>>());
    // A rotation has its replaced authorities, and the variant with a new secret.
    let rotation = (vec![secret().authority()], 0_u8, "x".repeat(64));
    let rotated =
        PeerMsg::Rotated(round_trip(&starling_testing::fuzzing::encode(&rotation)).expect("it is a rotation"));
    samples.push(encode_all([(0_u8, 0_u8, rotated)]));
    samples
}

decoder!(
    relay_headers,
    "mesh",
    generate_values::<RelayHeader>().iter().map(|header| {
        let mut bytes = Vec::new();
        drop(futures::executor::block_on(relay::write_header(&mut bytes, header)));
        bytes
    })
);

fn relay_headers(bytes: &[u8]) {
    futures::executor::block_on(async {
        drop(relay::read_header::<RelayHeader>(&mut &*bytes).await);
        drop(
            relay::read_header::<Admitted>(&mut &*bytes)
                .await
                .map(|peer| peer.via_relay(KEYRINGS[1].credentials()).access()),
        );
    });
}

decoder!(blocks, "mesh", block_on(block_samples()).expect("a vector takes all bytes"));

/// The bytes as requests, and as answers.
fn blocks(bytes: &[u8]) {
    block_on(async {
        for is_request in [true, false] {
            let mut output = Vec::new();
            let mut blocks = BlockStream::new(stream(bytes, &mut output), STALL);
            while read_block(&mut blocks, is_request).await.is_ok() {}
        }
    });
}

async fn read_block(blocks: &mut BlockStream<impl AsyncRead + AsyncWrite + Unpin>, is_request: bool) -> io::Result<()> {
    let shape = if is_request {
        if let BlockRequest::Put { shape, .. } = blocks.read_header().await? { Some(shape) } else { None }
    } else {
        blocks.read_header::<BlockHeader>().await?.shape
    };
    if let Some(shape) = shape
        && let ReceivedBlock::Valid(value) = blocks.read_block(&shape, BLOCK_BYTES_MAX).await?
    {
        assert!(value.nbytes() <= BLOCK_BYTES_MAX && BlockShape::of(&value).buffers == shape.buffers);
    }
    Ok(())
}

async fn block_samples() -> io::Result<Vec<Vec<u8>>> {
    let task = TaskId::new(starling_core::ids::JobId(1), 2);
    let mut samples = Vec::new();
    for (request, value) in
        generate_values::<BlockRequest>().iter().zip(values().iter().flat_map(|value| value.encode()).cycle())
    {
        let (mut request_bytes, mut response_bytes) = (Vec::new(), Vec::new());
        let mut requests = BlockStream::new(stream(&[], &mut request_bytes), STALL);
        requests.write_header(&BlockRequest::Put { task, shape: BlockShape::of(&value) }).await?;
        requests.write_block(&value).await?;
        requests.write_header(request).await?;
        requests.flush().await?;
        let mut answers = BlockStream::new(stream(&[], &mut response_bytes), STALL);
        answers.write_header(&BlockHeader { task, shape: Some(BlockShape::of(&value)) }).await?;
        answers.write_block(&value).await?;
        answers.flush().await?;
        drop((requests, answers));
        samples.extend([request_bytes, response_bytes]);
    }
    Ok(samples)
}
