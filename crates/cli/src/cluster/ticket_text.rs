//! Finds tickets among addresses and arguments, and redacts them from messages and from child processes' arguments.

use std::ffi::OsString;

use starling_runtime::secret::Ticket;

use crate::error::CliError;

const SCHEME: &str = "starling://";

/// The ticket among the values of `join`, if there is one.
pub(crate) fn find_ticket(join: &[String]) -> Result<Option<Ticket>, CliError> {
    let mut tickets = join.iter().filter(|text| Ticket::is_meant(text));
    match (tickets.next(), tickets.next()) {
        (_, Some(_)) => Err(CliError::ConflictingCredentials("another ticket")),
        (ticket, None) => Ok(ticket.map(|text| text.parse()).transpose()?),
    }
}

/// A ticket's addresses as values of `--join`.
pub(crate) fn ticket_addresses(ticket: &Ticket) -> Vec<String> {
    ticket.addrs().iter().map(ToString::to_string).collect()
}

/// The values of `join`, with a ticket replaced by its addresses.
pub(crate) fn addresses(join: &[String]) -> Result<Vec<String>, CliError> {
    let ticket_addrs = find_ticket(join)?.as_ref().map(ticket_addresses).unwrap_or_default();
    Ok(join
        .iter()
        .flat_map(|text| if Ticket::is_meant(text) { ticket_addrs.clone() } else { vec![text.clone()] })
        .collect())
}

/// Replaces the ticket of `--join` by its addresses, for a process that gets the ticket in its environment.
pub(crate) fn extract_ticket(args: impl IntoIterator<Item = OsString>) -> (Vec<OsString>, Option<Ticket>) {
    let (mut remaining, mut found) = (Vec::<OsString>::new(), None);
    for arg in args {
        let text = arg.to_string_lossy();
        let inline_value = text.strip_prefix("--join=");
        let value = inline_value.or(remaining.last().is_some_and(|option| option == "--join").then_some(&*text));
        let Some(ticket) = value.and_then(|value| value.parse::<Ticket>().ok()) else {
            remaining.push(arg);
            continue;
        };
        if inline_value.is_none() {
            remaining.pop();
        }
        remaining.extend(ticket_addresses(&ticket).into_iter().map(|addr| format!("--join={addr}").into()));
        found = Some(ticket);
    }
    (remaining, found)
}

/// Redacts the credentials of tickets, including malformed ones.
pub(crate) fn redact_tickets(text: &str) -> String {
    let mut segments = text.split(SCHEME);
    let first = segments.next().unwrap_or_default().to_owned();
    segments.fold(first, |redacted, segment| {
        let rest = segment.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_:.".contains(c));
        format!("{redacted}{SCHEME}...{rest}")
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use starling_runtime::mesh::parse_addr;
    use starling_runtime::secret::{ClusterSecret, TicketRole};

    use super::*;

    fn ticket() -> Ticket {
        let addrs = ["10.0.0.1:1", "head:2"].map(|addr| parse_addr(addr).unwrap());
        Ticket::issue(&ClusterSecret::generate(), TicketRole::Worker, Duration::from_hours(1), &addrs).unwrap()
    }

    #[test]
    fn arguments_keep_only_the_addresses_of_a_ticket() {
        let ticket = ticket();
        for join in [vec!["--join".to_owned(), ticket.to_text()], vec![format!("--join={}", ticket.to_text())]] {
            let (remaining, found) =
                extract_ticket(join.into_iter().chain(["--attached".to_owned()]).map(OsString::from));
            assert_eq!(remaining, ["--join=/ip4/10.0.0.1/tcp/1", "--join=/dns4/head/tcp/2", "--attached"]);
            assert_eq!(found.as_ref(), Some(&ticket));
        }
    }

    #[test]
    fn ticket_credentials_are_redacted_from_messages() {
        let text = ticket().to_text();
        let message = redact_tickets(&format!("'{text}' and {} are wrong", &text[..60]));
        assert_eq!(message, "'starling://...@10.0.0.1:1,head:2' and starling://... are wrong");
    }
}
