//! `node actors`, which lists the named actors of a running cluster.

use clap::Args;
use serde::Serialize;
use starling_actors::{ActorState, ActorStatus};
use starling_core::directory::LISTED_MAX;

use crate::cluster::connect::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::error::CliError;
use crate::output::print::{eprint_line, print_text};
use crate::process::runtime::block_on;
use crate::text::table_format::{Align, ListFormat, table};

/// The options of `node actors`.
#[derive(Debug, Args)]
pub(crate) struct ActorsOptions {
    /// Print a table, or a JSON object per line.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: ListFormat,

    /// Restart this actor from its latest remaining snapshot, after the actor has failed permanently or its state could
    /// not be loaded. Changes after that snapshot are lost. If another actor has been spawned under the same name, that
    /// actor is stopped and marked as permanently failed.
    #[arg(long, value_name = "NAME")]
    pub(crate) restore: Option<String>,

    #[command(flatten)]
    pub(crate) connection: ConnectionOptions,
}

/// An actor in the JSON output.
#[derive(Serialize)]
struct ActorJson<'a> {
    name: &'a str,
    #[serde(rename = "type")]
    type_name: &'a str,
    node: Option<String>,
    node_name: Option<&'a str>,
    state: &'static str,
    restarts: u32,
    problem: Option<&'a str>,
}

/// Runs `node actors`.
pub(crate) fn actors(options: &ActorsOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&options.connection).await?;
        if let Some(name) = &options.restore {
            let restored = cluster.restore_actor(name).await;
            cluster.shutdown().await;
            restored?;
            return print_text("the actor will start from the latest remaining snapshot\n");
        }
        let actors = cluster.actors_list().await;
        cluster.shutdown().await;
        let actors = actors?;
        if actors.len() >= LISTED_MAX {
            eprint_line(format_args!("at most {LISTED_MAX} actors are listed: the spawned ones, and the first others"));
        }
        print_text(&format_actors(&actors, options.output)?)
    })
}

/// Formats the list, with a trailing newline.
fn format_actors(actors: &[ActorStatus], output: ListFormat) -> Result<String, CliError> {
    match output {
        ListFormat::Json => actors.iter().map(|actor| Ok(json(actor)? + "\n")).collect(),
        ListFormat::Table if actors.is_empty() => Ok("no actor holds a name\n".to_owned()),
        ListFormat::Table => Ok(format_table(actors)),
    }
}

fn json(actor: &ActorStatus) -> Result<String, CliError> {
    let record = ActorJson {
        name: &actor.name,
        type_name: &actor.type_name,
        node: actor.node.map(|node| node.hex()),
        node_name: actor.node_name.as_deref(),
        state: state(actor.state),
        restarts: actor.restarts,
        problem: actor.problem.as_deref(),
    };
    serde_json::to_string(&record).map_err(|error| CliError::Print(error.into()))
}

fn format_table(actors: &[ActorStatus]) -> String {
    use Align::{Left, Right};
    let columns =
        [("NAME", Left), ("TYPE", Left), ("NODE", Left), ("STATE", Left), ("RESTARTS", Right), ("PROBLEM", Left)];
    let rows: Vec<[String; 6]> = actors
        .iter()
        .map(|actor| {
            let id = actor.node.map(|node| node.to_string()).unwrap_or_default();
            let node = actor.node_name.clone().filter(|name| !name.is_empty()).unwrap_or(id);
            let (state, restarts) = (state(actor.state).to_owned(), actor.restarts.to_string());
            let problem = actor.problem.clone().unwrap_or_default();
            [actor.name.clone(), actor.type_name.clone(), node, state, restarts, problem]
        })
        .collect();
    table(columns, &rows)
}

fn state(state: ActorState) -> &'static str {
    match state {
        ActorState::Registered => "registered",
        ActorState::Starting => "starting",
        ActorState::Running => "running",
        ActorState::Waiting => "waiting",
        ActorState::Stopping => "stopping",
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;

    use super::*;

    fn actor(name: &str, state: ActorState) -> ActorStatus {
        ActorStatus {
            name: name.to_owned(),
            type_name: "my::Counter".to_owned(),
            node: Some(NodeId([0xab; 32])),
            node_name: Some("rack1-a".to_owned()),
            state,
            restarts: 0,
            problem: None,
        }
    }

    #[test]
    fn actors_are_listed_with_their_types_and_nodes() {
        let waiting = ActorStatus {
            node: None,
            node_name: None,
            restarts: 12,
            problem: Some("it\npanicked".to_owned()),
            ..actor("b", ActorState::Waiting)
        };
        let actors = [actor("hits", ActorState::Running), waiting];
        let expected = "\
NAME  TYPE         NODE     STATE    RESTARTS  PROBLEM
hits  my::Counter  rack1-a  running         0
b     my::Counter           waiting        12  it\u{fffd}panicked
";
        assert_eq!(format_actors(&actors, ListFormat::Table).unwrap(), expected);
        let lines = format_actors(&actors, ListFormat::Json).unwrap();
        let lines: Vec<serde_json::Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let expected = serde_json::json!({
            "name": "hits", "type": "my::Counter", "node": "ab".repeat(32), "node_name": "rack1-a", "state": "running",
            "restarts": 0, "problem": null
        });
        assert_eq!(lines[0], expected);
        assert_eq!((lines.len(), &lines[1]["node"]), (2, &serde_json::Value::Null));
    }

    #[test]
    fn an_empty_actor_list_prints_a_message_or_no_json() {
        assert_eq!(format_actors(&[], ListFormat::Table).unwrap(), "no actor holds a name\n");
        assert_eq!(format_actors(&[], ListFormat::Json).unwrap(), "");
    }
}
