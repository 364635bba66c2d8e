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

async fn run(dialer: Option<&ClusterSecret>, listener: Option<&ClusterSecret>, known_as: NodeId) -> Outcome {
    let (near, far) = tokio::io::duplex(64);
    let (mut near, mut far) = (near.compat(), far.compat());
    let (admits, accepts) = (Cell::new(false), Cell::new(false));
    let (dialer, listener) = (Keyring::new(dialer.cloned()), Keyring::new(listener.cloned()));
    let here = HandshakePeers { keyring: &dialer, me: DIALER, peer: LISTENER };
    let there = HandshakePeers { keyring: &listener, me: LISTENER, peer: known_as };
    let dialing = async {
        let outcome = dial(&mut near, &here, Plane::Bulk, |_| admits.set(true)).await;
        drop(near);
        outcome
    };
    let listening = async {
        let outcome = listen(&mut far, &there, |_| accepts.set(true)).await;
        drop(far);
        outcome
    };
    let (dialer, listener) = tokio::join!(dialing, listening);
    Outcome { dialer, listener, dialer_admits: admits.get(), listener_admits: accepts.get() }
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
    let (near, far) = tokio::io::duplex(1024);
    let mut near = near.compat();
    let echo = tokio::spawn(async move {
        let (mut read, mut write) = tokio::io::split(far);
        drop(tokio::io::copy(&mut read, &mut write).await);
    });
    let parties = HandshakePeers { keyring: &Keyring::new(Some(secret)), me: DIALER, peer: LISTENER };
    let outcome = dial(&mut near, &parties, Plane::Control, |_| panic!("admitted an echo")).await;
    assert_eq!(refusal(outcome), Refusal::Unproven);
    drop(near);
    echo.await.unwrap();
}

#[tokio::test]
async fn a_listener_sends_no_proof_to_an_unauthenticated_dialer() {
    let secret = ClusterSecret::generate();
    let (near, far) = tokio::io::duplex(1024);
    let (mut near, mut far) = (near.compat(), far.compat());
    let listening = tokio::spawn(async move {
        let parties = HandshakePeers { keyring: &Keyring::new(Some(secret)), me: LISTENER, peer: DIALER };
        let outcome = listen(&mut far, &parties, |_| panic!("admitted a stranger")).await;
        drop(far);
        refusal(outcome)
    });
    let hello = AdmissionHello { version: PROTOCOL_PREVIOUS, plane: Plane::Control, secret: true, nonce: [7; 32] };
    write_hello(&mut near, &hello).await.unwrap();
    let signature = Keyring::new(Some(ClusterSecret::generate())).sign(b"another statement");
    let proof = postcard::to_stdvec(&Proof { grant: None, signature }).unwrap();
    write_message(&mut near, PROOF, &[&[proof.len() as u8], proof.as_slice()].concat()).await.unwrap();
    let mut heard = Vec::new();
    near.read_to_end(&mut heard).await.unwrap();
    assert_eq!(heard.len(), HELLO_BYTES + 33);
    assert_eq!(heard[HELLO_BYTES], REFUSED);
    assert_eq!(listening.await.unwrap(), Refusal::Unproven);
}

#[tokio::test]
async fn a_version_mismatch_is_distinguished_from_another_program() {
    let hello = AdmissionHello { version: PROTOCOL_VERSION + 1, plane: Plane::Control, secret: false, nonce: [7; 32] };
    for (said, expected) in [
        (hello.encode().to_vec(), Refusal::Version { ours: PROTOCOL_VERSION, theirs: PROTOCOL_VERSION + 1 }),
        (vec![b'x'; HELLO_BYTES], Refusal::Malformed),
    ] {
        let (near, far) = tokio::io::duplex(1024);
        let (mut near, mut far) = (near.compat(), far.compat());
        near.write_all(&said).await.unwrap();
        let parties = HandshakePeers { keyring: &Keyring::new(None), me: LISTENER, peer: DIALER };
        assert_eq!(refusal(listen(&mut far, &parties, |_| ()).await), expected);
    }
}

#[tokio::test]
async fn a_truncated_hello_is_an_io_error() {
    let (near, far) = tokio::io::duplex(1024);
    let (mut near, mut far) = (near.compat(), far.compat());
    near.write_all(&MAGIC).await.unwrap();
    drop(near);
    let parties = HandshakePeers { keyring: &Keyring::new(None), me: LISTENER, peer: DIALER };
    assert!(matches!(listen(&mut far, &parties, |_| ()).await, Err(AdmitError::Io(_))));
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

#[test]
fn the_listener_chooses_the_latest_protocol_of_both() {
    let keyring = Keyring::new(Some(ClusterSecret::generate()));
    let own = AdmissionHello::of_dialer(Plane::Control, &keyring);
    let answer = |dialer: AdmissionHello| AdmissionHello::of_listener(&dialer, &keyring).version;
    assert_eq!(answer(own), PROTOCOL_VERSION);
    assert_eq!(answer(AdmissionHello { version: PROTOCOL_VERSION, ..own }), PROTOCOL_VERSION);
    // The previous release names the protocol before its own, and marks its nonce.
    assert_eq!(answer(AdmissionHello { version: PROTOCOL_PREVIOUS - 1, ..own }), PROTOCOL_PREVIOUS);
}
