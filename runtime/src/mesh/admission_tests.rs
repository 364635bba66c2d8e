//! The handshake over an in-memory pipe: admitted nodes, refused ones, and the error on each side.

use std::cell::Cell;

use tokio_util::compat::TokioAsyncReadCompatExt;

use super::*;
use crate::secret::{ClusterSecret, Ticket, TicketRole};

const DIALER: NodeId = NodeId([1; 32]);
const LISTENER: NodeId = NodeId([2; 32]);

struct Outcome {
    dialer: Result<(), AdmitError>,
    listener: Result<Plane, AdmitError>,
    dialer_admits: bool,
    listener_admits: bool,
}

async fn run(dialer: Option<&ClusterSecret>, listener: Option<&ClusterSecret>, seen_dialer_id: NodeId) -> Outcome {
    let (dialer_io, listener_io) = tokio::io::duplex(64);
    let (mut dialer_io, mut listener_io) = (dialer_io.compat(), listener_io.compat());
    let (dialer_admits, listener_admits) = (Cell::new(false), Cell::new(false));
    let (dialer, listener) = (Keyring::new(dialer.cloned()), Keyring::new(listener.cloned()));
    let dialer_peers = HandshakePeers {
        keyring: &dialer,
        me: DIALER,
        peer: LISTENER,
        process: starling_membership::Process::default(),
        needs_latest: false,
    };
    let listener_peers = HandshakePeers {
        keyring: &listener,
        me: LISTENER,
        peer: seen_dialer_id,
        process: starling_membership::Process::default(),
        needs_latest: false,
    };
    let dialing = async {
        let outcome = dial(&mut dialer_io, &dialer_peers, Plane::Bulk, |_| dialer_admits.set(true)).await;
        drop(dialer_io);
        outcome
    };
    let listening = async {
        let outcome = listen(&mut listener_io, &listener_peers, |_| listener_admits.set(true)).await;
        drop(listener_io);
        outcome
    };
    let (dialer, listener) = tokio::join!(dialing, listening);
    Outcome { dialer, listener, dialer_admits: dialer_admits.get(), listener_admits: listener_admits.get() }
}

fn refusal<T: fmt::Debug>(outcome: Result<T, AdmitError>) -> Refusal {
    match outcome {
        Err(AdmitError::Refused(refusal)) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn nodes_with_the_same_secret_are_admitted_on_the_dialers_plane() {
    let secret = ClusterSecret::generate();
    let outcome = run(Some(&secret), Some(&secret), DIALER).await;
    outcome.dialer.unwrap();
    assert_eq!(outcome.listener.unwrap(), Plane::Bulk);
    assert!(outcome.dialer_admits && outcome.listener_admits);
}

#[tokio::test]
async fn insecure_nodes_admit_each_other() {
    let outcome = run(None, None, DIALER).await;
    outcome.dialer.unwrap();
    outcome.listener.unwrap();
}

#[tokio::test]
async fn another_secret_is_refused_and_neither_side_admits() {
    let outcome = run(Some(&ClusterSecret::generate()), Some(&ClusterSecret::generate()), DIALER).await;
    assert_eq!(refusal(outcome.dialer), Refusal::WrongSecret);
    assert_eq!(refusal(outcome.listener), Refusal::Unproven);
    assert!(!outcome.dialer_admits && !outcome.listener_admits);
}

#[tokio::test]
async fn secure_and_insecure_nodes_reject_each_other() {
    let secret = ClusterSecret::generate();
    let outcome = run(Some(&secret), None, DIALER).await;
    assert_eq!(refusal(outcome.dialer), Refusal::TheyAreInsecure);
    assert_eq!(refusal(outcome.listener), Refusal::SecretNeeded);
    let outcome = run(None, Some(&secret), DIALER).await;
    assert_eq!(refusal(outcome.dialer), Refusal::SecretNeeded);
    assert_eq!(refusal(outcome.listener), Refusal::TheyAreInsecure);
}

#[tokio::test]
async fn a_proof_for_another_identity_is_rejected() {
    // The listener sees a different dialer identity, as it would in a relayed handshake.
    let secret = ClusterSecret::generate();
    let outcome = run(Some(&secret), Some(&secret), NodeId([3; 32])).await;
    assert_eq!(refusal(outcome.listener), Refusal::Unproven);
    assert!(!outcome.listener_admits && !outcome.dialer_admits);
}

#[tokio::test]
async fn a_reflected_proof_is_rejected() {
    let secret = ClusterSecret::generate();
    let (dialer_io, listener_io) = tokio::io::duplex(1024);
    let mut dialer_io = dialer_io.compat();
    let echo = tokio::spawn(async move {
        let (mut read, mut write) = tokio::io::split(listener_io);
        drop(tokio::io::copy(&mut read, &mut write).await);
    });
    let peers = HandshakePeers {
        keyring: &Keyring::new(Some(secret)),
        me: DIALER,
        peer: LISTENER,
        process: starling_membership::Process::default(),
        needs_latest: false,
    };
    let outcome = dial(&mut dialer_io, &peers, Plane::Control, |_| panic!("admitted an echo")).await;
    assert_eq!(refusal(outcome), Refusal::Unproven);
    drop(dialer_io);
    echo.await.unwrap();
}

#[tokio::test]
async fn a_listener_sends_no_proof_to_an_unauthenticated_dialer() {
    let secret = ClusterSecret::generate();
    let (dialer_io, listener_io) = tokio::io::duplex(1024);
    let (mut dialer_io, mut listener_io) = (dialer_io.compat(), listener_io.compat());
    let listening = tokio::spawn(async move {
        let peers = HandshakePeers {
            keyring: &Keyring::new(Some(secret)),
            me: LISTENER,
            peer: DIALER,
            process: starling_membership::Process::default(),
            needs_latest: false,
        };
        let outcome = listen(&mut listener_io, &peers, |_| panic!("admitted a stranger")).await;
        drop(listener_io);
        refusal(outcome)
    });
    let hello = AdmissionHello { version: PROTOCOL_PREVIOUS, plane: Plane::Control, has_secret: true, nonce: [7; 32] };
    write_hello(&mut dialer_io, &hello).await.unwrap();
    let signature = Keyring::new(Some(ClusterSecret::generate())).sign(b"another statement");
    let proof = postcard::to_stdvec(&Proof { grant: None, signature }).unwrap();
    write_message(&mut dialer_io, PROOF, &[&[proof.len() as u8], proof.as_slice()].concat()).await.unwrap();
    let mut received = Vec::new();
    dialer_io.read_to_end(&mut received).await.unwrap();
    assert_eq!(received.len(), HELLO_BYTES + 33);
    assert_eq!(received[HELLO_BYTES], REFUSED);
    assert_eq!(listening.await.unwrap(), Refusal::Unproven);
}

#[tokio::test]
async fn a_version_mismatch_is_distinguished_from_another_program() {
    let hello =
        AdmissionHello { version: PROTOCOL_VERSION + 1, plane: Plane::Control, has_secret: false, nonce: [7; 32] };
    for (input, expected) in [
        (hello.encode().to_vec(), Refusal::Version { ours: PROTOCOL_VERSION, theirs: PROTOCOL_VERSION + 1 }),
        (vec![b'x'; HELLO_BYTES], Refusal::Malformed),
    ] {
        let (dialer_io, listener_io) = tokio::io::duplex(1024);
        let (mut dialer_io, mut listener_io) = (dialer_io.compat(), listener_io.compat());
        dialer_io.write_all(&input).await.unwrap();
        let peers = HandshakePeers {
            keyring: &Keyring::new(None),
            me: LISTENER,
            peer: DIALER,
            process: starling_membership::Process::default(),
            needs_latest: false,
        };
        assert_eq!(refusal(listen(&mut listener_io, &peers, |_| ()).await), expected);
    }
}

#[tokio::test]
async fn a_truncated_hello_is_an_io_error() {
    let (dialer_io, listener_io) = tokio::io::duplex(1024);
    let (mut dialer_io, mut listener_io) = (dialer_io.compat(), listener_io.compat());
    dialer_io.write_all(&MAGIC).await.unwrap();
    drop(dialer_io);
    let peers = HandshakePeers {
        keyring: &Keyring::new(None),
        me: LISTENER,
        peer: DIALER,
        process: starling_membership::Process::default(),
        needs_latest: false,
    };
    assert!(matches!(listen(&mut listener_io, &peers, |_| ()).await, Err(AdmitError::Io(_))));
}

fn ticket(secret: &ClusterSecret) -> ClusterSecret {
    let (hour, addrs) = (std::time::Duration::from_hours(1), [crate::mesh::parse_addr("head").unwrap()]);
    Ticket::issue(secret, TicketRole::Worker, hour, &addrs).unwrap().to_secret()
}

#[tokio::test]
async fn a_ticket_stands_in_for_the_secret_of_its_own_cluster_on_either_side() {
    let secret = ClusterSecret::generate();
    for (dialer, listener) in
        [(&ticket(&secret), &secret), (&secret, &ticket(&secret)), (&ticket(&secret), &ticket(&secret))]
    {
        let outcome = run(Some(dialer), Some(listener), DIALER).await;
        assert!(outcome.dialer.is_ok() && outcome.listener.is_ok() && outcome.dialer_admits && outcome.listener_admits);
    }
    let outcome = run(Some(&ticket(&ClusterSecret::generate())), Some(&secret), DIALER).await;
    assert_eq!(refusal(outcome.dialer), Refusal::WrongTicket);
    assert!(!outcome.dialer_admits && !outcome.listener_admits);
}

#[tokio::test]
async fn a_node_without_a_cluster_may_dial_the_holder_of_a_bound_ticket_but_does_not_admit_it() {
    let secret = ClusterSecret::generate();
    let bound_to = |lineage| {
        let (hour, addrs) = (std::time::Duration::from_hours(1), [crate::mesh::parse_addr("head").unwrap()]);
        let lineage = Some(crate::secret::Lineage([lineage; 4]));
        Ticket::issue_for(lineage, &secret, TicketRole::Worker, hour, &addrs).unwrap().to_secret()
    };
    assert_eq!(refusal(run(Some(&bound_to(1)), Some(&secret), DIALER).await.dialer), Refusal::NoClusterYet);
    assert_eq!(refusal(run(Some(&bound_to(1)), Some(&bound_to(2)), DIALER).await.dialer), Refusal::OtherCluster);
    for dialer in [secret.clone(), bound_to(1)] {
        let outcome = run(Some(&dialer), Some(&bound_to(1)), DIALER).await;
        assert!(outcome.dialer_admits && outcome.listener_admits);
    }
}

#[test]
fn the_listener_chooses_the_latest_protocol_of_both() {
    let keyring = Keyring::new(Some(ClusterSecret::generate()));
    let local_hello = AdmissionHello::of_dialer(Plane::Control, &keyring);
    let answer = |dialer: AdmissionHello| AdmissionHello::of_listener(&dialer, &keyring).version;
    assert_eq!(answer(local_hello), PROTOCOL_VERSION);
    assert_eq!(answer(AdmissionHello { version: PROTOCOL_VERSION, ..local_hello }), PROTOCOL_VERSION);
    // The previous release names the protocol before its own, and marks its nonce.
    assert_eq!(answer(AdmissionHello { version: PROTOCOL_PREVIOUS - 1, ..local_hello }), PROTOCOL_PREVIOUS);
}

#[tokio::test]
async fn an_outdated_node_is_refused_in_both_directions() {
    let keyring = Keyring::new(None);
    let peers = HandshakePeers {
        keyring: &keyring,
        me: LISTENER,
        peer: DIALER,
        process: Process::default(),
        needs_latest: true,
    };
    let (their_io, own_io) = tokio::io::duplex(1024);
    let (mut their_io, mut own_io) = (their_io.compat(), own_io.compat());
    let hello = AdmissionHello::of_dialer(Plane::Control, &keyring);

    // The previous release gives up when a listener names a protocol that it does not speak.
    write_hello(&mut their_io, &AdmissionHello { version: PROTOCOL_PREVIOUS - 1, ..hello }).await.unwrap();
    let refused = refusal(listen(&mut own_io, &peers, |_| panic!("admitted an outdated dialer")).await);
    assert_eq!(read_hello(&mut their_io).await.unwrap().version, PROTOCOL_VERSION);
    assert!(refused.to_string().ends_with("features that 0.5.0 lacks, so upgrade the other node"), "{refused}");

    write_hello(&mut their_io, &AdmissionHello { version: PROTOCOL_PREVIOUS, ..hello }).await.unwrap();
    let dialed = dial(&mut own_io, &peers, Plane::Control, |_| panic!("admitted an outdated listener")).await;
    assert!(matches!(dialed, Err(AdmitError::Io(_))), "{dialed:?}");
}
