use rand::{RngExt, SeedableRng};

use super::*;
use crate::secret::SecretSource;

const HOUR: Duration = Duration::from_hours(1);

fn addrs() -> Vec<Multiaddr> {
    ["10.12.0.10:8786", "[fd00::1]:9", "head.example.org:1"].map(|addr| parse_addr(addr).unwrap()).to_vec()
}

fn ticket(role: TicketRole) -> Ticket {
    Ticket::issue(&ClusterSecret::generate(), role, HOUR, &addrs()).unwrap()
}

#[test]
fn a_ticket_is_one_line_that_names_its_role_and_addresses() {
    let ticket = ticket(TicketRole::Worker);
    let text = ticket.to_text();
    assert!(
        text.starts_with("starling://worker:") && text.ends_with("@10.12.0.10:8786,[fd00::1]:9,head.example.org:1")
    );
    assert_eq!(format!(" {text}\r\n").parse(), Ok(ticket.clone()));
    assert_eq!(ticket.id().to_string().parse(), Ok(ticket.id()));
    let remaining = ticket.id().expires_at().duration_since(SystemTime::now()).unwrap();
    assert!(remaining > HOUR / 2 && remaining <= HOUR + Duration::from_secs(1), "{remaining:?}");
}

#[test]
fn a_ticket_stands_in_for_the_secret_but_issues_no_other() {
    let ticket = ticket(TicketRole::Worker);
    let secret = ClusterSecret::from_text(&ticket.to_text(), SecretSource::Environment).unwrap();
    assert_eq!(secret.ticket(), Some(ticket));
    assert_eq!(Ticket::issue(&secret, TicketRole::Viewer, HOUR, &addrs()), Err(TicketError::NeedsSecret));
}

#[test]
fn a_holder_cannot_change_role_or_expiry() {
    let ticket = ticket(TicketRole::Viewer);
    let later = TicketId::generate(SystemTime::now() + 2 * HOUR).unwrap();
    for grant in [Grant { role: TicketRole::Worker, ..ticket.grant() }, Grant { id: later, ..ticket.grant() }] {
        assert!(!grant.is_signed_by(ticket.authority()));
        let signature = grant.sign_with(&ticket.signer());
        assert!(!Grant { signature, ..grant }.is_signed_by(ticket.authority()));
    }
    assert_eq!(ticket.to_text().replace("viewer", "worker").parse::<Ticket>(), Err(TicketError::Damaged));
}

#[test]
fn a_holder_cannot_remove_or_change_the_binding() {
    let (secret, lineage) = (ClusterSecret::generate(), Lineage([1; 4]));
    let bound = Ticket::issue_for(Some(lineage), &secret, TicketRole::Client, HOUR, &addrs()).unwrap();
    assert_eq!(bound.to_text().parse(), Ok(bound.clone()));
    assert!(bound.is_bound() && !ticket(TicketRole::Client).is_bound());
    let grant = bound.grant();
    assert_eq!(grant.lineage(), Some(lineage));
    for id in [grant.id.bound_to(Lineage([2; 4]), grant.holder), grant.id.bound_to(lineage, PublicKey([0; 32]))] {
        assert!(!Grant { id, ..grant }.is_signed_by(bound.authority()));
    }
    let relabelled = Ticket { credential: Credential { format: UNBOUND_FORMAT, ..bound.credential }, addrs: addrs() };
    assert_eq!(relabelled.to_text().parse::<Ticket>(), Err(TicketError::Damaged));
    // Nodes of protocol 15 check the signature of these bytes.
    let unbound_bytes = [b"starling ticket 1".as_slice(), &grant.id.0, &grant.holder.0, b"client"].concat();
    assert!(!bound.authority().0.verifies(&unbound_bytes, &grant.signature));
}

#[test]
fn any_change_of_the_credential_is_noticed_and_no_error_repeats_it() {
    let text = ticket(TicketRole::Client).to_text();
    let credential = text.rfind("client:").unwrap() + 7..text.find('@').unwrap();
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    for index in credential.clone() {
        let mut changed = text.clone().into_bytes();
        changed[index] = (changed[index] - b'!' + random.random_range(1..94)) % 94 + b'!';
        for corrupt in [String::from_utf8(changed).unwrap(), text[..index].to_owned()] {
            let as_secret = ClusterSecret::from_text(&corrupt, SecretSource::Environment).unwrap_err().to_string();
            let as_address = parse_addr(&corrupt).unwrap_err().to_string();
            assert!(!(as_secret + &as_address).contains(&text[credential.start + 30..][..10]));
        }
    }
}

#[test]
fn lifetimes_and_addresses_have_limits() {
    let secret = ClusterSecret::generate();
    let issue = |valid_for, addrs: &[Multiaddr]| Ticket::issue(&secret, TicketRole::Client, valid_for, addrs);
    assert_eq!(issue(Duration::ZERO, &addrs()), Err(TicketError::BadLifetime));
    assert_eq!(issue(Duration::MAX, &addrs()), Err(TicketError::BadLifetime));
    assert_eq!(issue(HOUR, &[]), Err(TicketError::BadAddresses));
    assert_eq!(issue(HOUR, &vec![addrs()[0].clone(); ADDRS_MAX + 1]), Err(TicketError::BadAddresses));
}
