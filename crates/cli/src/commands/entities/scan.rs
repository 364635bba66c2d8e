//! `node entities scan`, which prints the stored states of a type.

use std::ops::Bound;

use clap::Args;
use futures::{Stream, StreamExt};
use serde_json::json;
use starling_entities::{AdminError, Encoded, EntityAdmin};

use super::{TypeArgument, check_type, ignore_closed_pipe, to_json};
use crate::error::CliError;
use crate::output::print::{eprint_line, print};

/// A key, with the version and the encoding of its state.
type ScannedState = (String, (u32, Encoded));

#[derive(Debug, Args)]
pub(super) struct ScanArguments {
    #[command(flatten)]
    of: TypeArgument,
    /// Only the keys that start with this text.
    #[arg(long)]
    prefix: Option<String>,
    /// Only this key and later keys, in byte order.
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// Only the keys before this one.
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
}

/// The numbers of states that a scan has met so far.
#[derive(Debug, Default, PartialEq, Eq)]
struct StateCounts {
    readable: u64,
    unreadable: u64,
}

pub(super) async fn scan(admin: EntityAdmin, arguments: &ScanArguments) -> Result<(), CliError> {
    let ScanArguments { of: TypeArgument { type_name }, prefix, from, to } = arguments;
    let start = from.clone().map_or(Bound::Unbounded, Bound::Included);
    let end = to.clone().map_or(Bound::Unbounded, Bound::Excluded);
    let states = admin.scan_encoded(type_name).prefix(prefix.as_deref().unwrap_or_default());

    let mut counts = StateCounts::default();
    ignore_closed_pipe(print_states(states.range::<String>((start, end)), &mut counts).await)?;
    if counts.unreadable > 0 {
        return Err(CliError::UnreadableStates(counts.unreadable));
    }
    if counts.readable == 0 { check_type(&admin, type_name).await } else { Ok(()) }
}

/// Prints a line for each state. An unreadable state is reported, and does not end the scan.
async fn print_states(
    mut states: impl Stream<Item = Result<ScannedState, AdminError>> + Unpin,
    counts: &mut StateCounts,
) -> Result<(), CliError> {
    while let Some(scanned) = states.next().await {
        match scanned {
            Ok((key, (version, state))) => {
                counts.readable += 1;
                print(format_args!("{}", json!({ "key": key, "version": version, "state": to_json(&state) })))?;
            }
            Err(error @ AdminError::State { .. }) => {
                counts.unreadable += 1;
                eprint_line(format_args!("error: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn a_scan_continues_after_an_unreadable_state_and_ends_at_another_error() {
        let unreadable = |key: &str| AdminError::State {
            type_name: "cart".to_owned(),
            key: key.to_owned(),
            reason: "it is truncated".to_owned(),
        };
        let errors = [unreadable("ada"), unreadable("bob"), AdminError::Interrupted, unreadable("cyd")];
        let mut counts = StateCounts::default();
        let outcome = print_states(stream::iter(errors.map(Err)), &mut counts).await;
        assert!(matches!(outcome, Err(CliError::Entities(AdminError::Interrupted))), "{outcome:?}");
        assert_eq!(counts, StateCounts { readable: 0, unreadable: 2 });
    }
}
