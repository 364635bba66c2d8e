use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::mesh::parse_addr;
use crate::secret::{Ticket, TicketRole};

const HOUR: Duration = Duration::from_hours(1);

fn holder(secret: &ClusterSecret) -> Keyring {
    let ticket = Ticket::issue(secret, TicketRole::Client, HOUR, &[parse_addr("head").unwrap()]).unwrap();
    Keyring::new(Some(ticket.to_secret()))
}

fn verify(verifier: &Keyring, peer: &Keyring, now: SystemTime) -> Result<(), Refusal> {
    verifier.verify(b"nonces", &peer.sign(b"nonces"), peer.grant.as_ref(), now)
}

#[test]
fn a_ticket_is_valid_until_it_expires_or_is_revoked() {
    let (secret, now) = (ClusterSecret::generate(), SystemTime::now());
    let (node, holder) = (Keyring::new(Some(secret.clone())), holder(&secret));
    assert_eq!((verify(&node, &holder, now), verify(&holder, &node, now)), (Ok(()), Ok(())));
    assert_eq!(verify(&node, &holder, now + 2 * HOUR), Err(Refusal::TicketExpired));
    let id = holder.grant.unwrap().id;
    let node = node.with_revoked(&[id], now).unwrap();
    assert_eq!(verify(&node, &holder, now), Err(Refusal::TicketRevoked));
    assert!(node.with_revoked(&[id], now).is_none(), "it is already revoked");
}

#[test]
fn a_bound_ticket_opens_only_its_lineage_also_after_a_rotation() {
    let (secret, now) = (ClusterSecret::generate(), SystemTime::now());
    let [own, other] = [Lineage([1; 4]), Lineage([2; 4])];
    let ticket = Ticket::issue_for(Some(own), &secret, TicketRole::Worker, HOUR, &[parse_addr("head").unwrap()]);
    let bound = Keyring::new(Some(ticket.unwrap().to_secret()));
    let node = Keyring::new(Some(secret.clone())).with_lineage(own).unwrap();
    let stranger = node.with_lineage(other).unwrap();
    assert_eq!((verify(&node, &bound, now), verify(&stranger, &bound, now)), (Ok(()), Err(Refusal::OtherCluster)));
    assert_eq!(verify(&stranger, &holder(&secret), now), Ok(()), "an unbound ticket opens both");
    assert!(bound.with_lineage(other).is_none());

    let new_secret = ClusterSecret::generate();
    let [node, stranger] = [node, stranger].map(|keyring| keyring.with_secret(&new_secret).unwrap());
    let renewed = bound.with_rotation(&node.rotation_for(bound.grant.as_ref()).unwrap()).unwrap();
    assert_eq!((verify(&node, &renewed, now), verify(&stranger, &renewed, now)), (Ok(()), Err(Refusal::OtherCluster)));
}

#[test]
fn a_grant_needs_its_private_key_and_a_ticket_is_not_the_secret() {
    let (secret, now) = (ClusterSecret::generate(), SystemTime::now());
    let (node, first, second) = (Keyring::new(Some(secret.clone())), holder(&secret), holder(&secret));
    assert_eq!(verify(&node, &Keyring { grant: second.grant, ..first.clone() }, now), Err(Refusal::Unproven));
    assert_eq!(verify(&node, &Keyring { grant: None, ..first }, now), Err(Refusal::Unproven));
    assert_eq!(verify(&node, &holder(&ClusterSecret::generate()), now), Err(Refusal::Unproven));
}

#[test]
fn a_rotation_renews_reached_tickets_and_invalidates_the_others() {
    let (secret, now) = (ClusterSecret::generate(), SystemTime::now());
    let (old, reached, absent) = (Keyring::new(Some(secret.clone())), holder(&secret), holder(&secret));
    let new = old.with_secret(&ClusterSecret::generate()).unwrap();
    let renewal = new.rotation_for(reached.grant.as_ref()).unwrap();
    let renewed = reached.with_rotation(&renewal).unwrap();
    assert_eq!((verify(&new, &renewed, now), verify(&renewed, &new, now)), (Ok(()), Ok(())));
    assert!(absent.with_rotation(&renewal).is_none() && renewed.rotation_for(None).is_none());
    assert_eq!((verify(&new, &absent, now), verify(&new, &old, now)), (Err(Refusal::Rotated), Err(Refusal::Rotated)));
    assert!(new.with_secret(&secret).is_none(), "the old secret does not come back");
    assert!(Keyring::new(None).with_rotation(&new.rotation_for(None).unwrap()).is_none());
}

#[test]
fn concurrent_rotations_converge() {
    for seed in 0..20 {
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let mut nodes = vec![Keyring::new(Some(ClusterSecret::generate())); 5];
        let first = nodes[0].authority;
        let mut in_flight = Vec::new();
        for node in &mut nodes[..random.random_range(1..4)] {
            *node = node.with_secret(&ClusterSecret::generate()).unwrap();
            in_flight.extend((0..5).map(|to| (to, node.rotation_for(None).unwrap())));
        }
        in_flight.shuffle(&mut random);
        while let Some((to, rotation)) = in_flight.pop() {
            if let Some(changed) = nodes[to].with_rotation(&rotation) {
                in_flight.extend((0..5).map(|to| (to, changed.rotation_for(None).unwrap())));
                in_flight.shuffle(&mut random);
                nodes[to] = changed;
            }
        }
        let authorities: BTreeSet<_> = nodes.iter().map(Keyring::authority).collect();
        assert!(authorities.len() == 1 && !authorities.contains(&first), "seed {seed}");
    }
}

#[test]
fn revocations_are_bounded_and_forgotten_after_the_expiry() {
    let now = SystemTime::now();
    let id = |hours| TicketId::generate(now + hours * HOUR).unwrap();
    let many: Vec<_> = (0..=REVOKED_MAX).map(|_| id(1)).collect();
    let full = Keyring::new(None).with_revoked(&many, now).unwrap();
    assert_eq!(full.revoked.len(), REVOKED_MAX);
    assert!(full.with_revoked(&[id(100)], now).is_none());
    assert_eq!(full.with_revoked(&[id(100)], now + 26 * HOUR).unwrap().revoked.len(), 1);
}
