//! `node entities`, which inspects and repairs the entities of a cluster.

mod cbor_json;
mod scan;

use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use futures::TryStreamExt;
use serde_json::{Value, json};
use starling_actors::admin_of;
use starling_core::ids::NodeId;
use starling_entities::{
    Backlog, DeadLetter, Encoded, EntityAdmin, EntityOverview, FeedInfo, RetriedLetters, StoredEntity,
};
use starling_runtime::command::command_name;

use self::cbor_json::json_of;
use self::scan::{ScanArguments, scan};
use super::backup;
use crate::cluster::connect::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::error::CliError;
use crate::output::print::{print, print_text};
use crate::process::runtime::block_on;
use crate::text::table_format::{Align, sanitize, table};

/// The options of `node entities`.
#[derive(Debug, Args)]
pub(crate) struct EntitiesOptions {
    #[command(subcommand)]
    command: Option<EntitiesCommand>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Subcommand)]
enum EntitiesCommand {
    /// List the keys of a type that have a state or a reminder, as a JSON string per line.
    Keys(Connected<TypeArgument>),
    /// Print the stored state of an entity as JSON, even if the state cannot be loaded.
    Show(Connected<EntityArguments>),
    /// Print the stored states of a type in the order of their keys, as a JSON object per line.
    Scan(Connected<ScanArguments>),
    /// Delete the state and the reminders of an entity, even if the state cannot be loaded.
    Delete(Connected<EntityArguments>),
    /// List the dead letters, which are messages and reminders that could not be handled, as a JSON object per line.
    DeadLetters(Connected<NoArguments>),
    /// Redeliver a dead letter, or all failed posts (outbox messages between entities).
    Retry(Connected<RetryArguments>),
    /// Delete a dead letter.
    Discard(Connected<LetterArgument>),
    /// List the change feeds with their lags, as a JSON object per line.
    Feeds(Connected<NoArguments>),
    /// Delete a change feed with its undelivered changes.
    RemoveFeed(Connected<FeedArguments>),
    /// Start serving a new version of an entity type although some nodes still have an older version. This cannot be
    /// undone.
    AcceptVersion(Connected<VersionArguments>),
    /// The same as `node backup`.
    Backup(backup::BackupOptions),
    /// The same as `node restore`.
    Restore(backup::RestoreOptions),
    /// The same as `node recover`.
    Recover(backup::RecoverOptions),
}

/// The arguments of a command for a running cluster.
#[derive(Debug, Args)]
struct Connected<T: Args> {
    #[command(flatten)]
    arguments: T,

    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Args)]
struct NoArguments {}

#[derive(Debug, Args)]
struct TypeArgument {
    /// The name of the entity type.
    #[arg(value_name = "TYPE")]
    type_name: String,
}

#[derive(Debug, Args)]
struct EntityArguments {
    #[command(flatten)]
    of: TypeArgument,
    /// The key of the entity.
    key: String,
}

#[derive(Debug, Args)]
struct FeedArguments {
    #[command(flatten)]
    of: TypeArgument,
    /// The name of the feed.
    name: String,
}

#[derive(Debug, Args)]
struct VersionArguments {
    #[command(flatten)]
    of: TypeArgument,
    /// The new version.
    #[arg(value_name = "VERSION")]
    number: u32,
}

#[derive(Debug, Args)]
struct RetryArguments {
    /// The id of the dead letter.
    #[arg(required_unless_present = "all", conflicts_with_all = ["all", "type_name"])]
    id: Option<String>,
    /// Retry all failed posts (outbox messages), oldest first. Messages that have crashed a process are skipped.
    #[arg(long)]
    all: bool,
    /// With --all: only the posts to this entity type.
    #[arg(long = "type", value_name = "TYPE")]
    type_name: Option<String>,
}

#[derive(Debug, Args)]
struct LetterArgument {
    /// The id of the dead letter.
    id: String,
}

/// Runs `node entities`.
pub(crate) fn entities(options: &EntitiesOptions) -> Result<(), CliError> {
    let Some(command) = &options.command else { return overview(&options.connection) };
    match command {
        EntitiesCommand::Keys(command) => command.run(options, async |admin, TypeArgument { type_name }| {
            let mut keys = admin.keys(type_name);
            let mut is_empty = true;
            while let Some(key) = keys.try_next().await? {
                print(format_args!("{}", Value::from(key)))?;
                is_empty = false;
            }
            if is_empty { check_type(&admin, type_name).await } else { Ok(()) }
        }),
        EntitiesCommand::Show(command) => {
            command.run(options, async |admin, entity| match admin.show(&entity.of.type_name, &entity.key).await? {
                Some(stored) => print(format_args!("{:#}", stored_json(stored))),
                None => entity.report_missing(&admin).await,
            })
        }
        EntitiesCommand::Scan(command) => command.run(options, scan),
        EntitiesCommand::Delete(command) => {
            command.run(options, async |admin, entity| match admin.delete(&entity.of.type_name, &entity.key).await? {
                true => Ok(()),
                false => entity.report_missing(&admin).await,
            })
        }
        EntitiesCommand::DeadLetters(command) => command.run(options, async |admin, _| {
            let mut letters = admin.dead_letters();
            while let Some(letter) = letters.try_next().await? {
                print(format_args!("{}", letter_json(letter)))?;
            }
            Ok(())
        }),
        EntitiesCommand::Retry(command) => command.run(options, retry),
        EntitiesCommand::Discard(command) => {
            command.run(options, async |admin, letter| check_letter(&letter.id, admin.discard(&letter.id).await?))
        }
        EntitiesCommand::Feeds(command) => command.run(options, async |admin, _| {
            for feed in admin.feeds().await? {
                print(format_args!("{}", json!({ "type": feed.type_name, "name": feed.name, "lag": feed.pending })))?;
            }
            Ok(())
        }),
        EntitiesCommand::RemoveFeed(command) => command.run(options, remove_feed),
        EntitiesCommand::AcceptVersion(command) => command.run(options, async |admin, version| {
            Ok(admin.accept_version(&version.of.type_name, version.number).await?)
        }),
        EntitiesCommand::Backup(command) => {
            backup::back_up(&command.file, &merge_options(&options.connection, &command.connection))
        }
        EntitiesCommand::Restore(command) => backup::restore(command),
        EntitiesCommand::Recover(command) => backup::recover(command),
    }
}

impl<T: Args> Connected<T> {
    fn run(
        &self,
        outer: &EntitiesOptions,
        command: impl AsyncFnOnce(EntityAdmin, &T) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        block_on(async {
            let cluster = connect(&merge_options(&outer.connection, &self.connection)).await?;
            let outcome = command(admin_of(&cluster), &self.arguments).await;
            cluster.shutdown().await;
            ignore_closed_pipe(outcome)
        })
    }
}

/// A reader such as `head` closes the pipe once it has enough lines, which is not a failure.
fn ignore_closed_pipe(outcome: Result<(), CliError>) -> Result<(), CliError> {
    match outcome {
        Err(CliError::Print(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        outcome => outcome,
    }
}

/// The options before and after a subcommand. The later ones take precedence.
fn merge_options(before: &ConnectionOptions, after: &ConnectionOptions) -> ConnectionOptions {
    let secret_file = after.secret_file.clone().or_else(|| before.secret_file.clone());
    ConnectionOptions {
        join: [&after.join[..], &before.join].concat(),
        scheduler_file: after.scheduler_file.clone().or_else(|| before.scheduler_file.clone()),
        insecure: after.insecure || (before.insecure && secret_file.is_none()),
        secret_file,
        config: after.config.clone().or_else(|| before.config.clone()),
    }
}

impl EntityArguments {
    /// Fails with the reason why nothing is stored.
    async fn report_missing(&self, admin: &EntityAdmin) -> Result<(), CliError> {
        check_type(admin, &self.of.type_name).await?;
        let problem = format!("nothing is stored for {} {:?}", sanitize(&self.of.type_name), self.key);
        Err(CliError::NoSuchEntity(problem, "keys TYPE"))
    }
}

/// Fails for a type that is neither hosted nor stored.
async fn check_type(admin: &EntityAdmin, name: &str) -> Result<(), CliError> {
    let known: Vec<String> = admin.overview().await?.types.into_iter().map(|entity_type| entity_type.name).collect();
    // The overview lacks a type that only nodes of protocol 11 have hosted.
    if known.iter().any(|other| other == name) || admin.keys(name).try_next().await?.is_some() {
        return Ok(());
    }
    Err(CliError::NoSuchEntityType { name: name.to_owned(), known })
}

fn check_letter(id: &str, is_found: bool) -> Result<(), CliError> {
    is_found
        .then_some(())
        .ok_or_else(|| CliError::NoSuchEntity(format!("there is no dead letter {id:?}"), "dead-letters"))
}

async fn retry(admin: EntityAdmin, arguments: &RetryArguments) -> Result<(), CliError> {
    if let Some(id) = &arguments.id {
        return check_letter(id, admin.retry(id).await?);
    }
    if let Some(type_name) = &arguments.type_name {
        check_type(&admin, type_name).await?;
    }
    let RetriedLetters { retried, skipped, .. } = admin.retry_all(arguments.type_name.as_deref()).await?;
    print(format_args!(
        "retried: {retried}; skipped, since they have crashed a process, are applied in part, or were reported as \
         failed: {skipped}"
    ))
}

async fn remove_feed(admin: EntityAdmin, feed: &FeedArguments) -> Result<(), CliError> {
    let type_name = &feed.of.type_name;
    if admin.remove_feed(type_name, &feed.name).await? {
        return Ok(());
    }
    check_type(&admin, type_name).await?;
    Err(CliError::NoSuchEntity(format!("{} has no feed {:?}", sanitize(type_name), feed.name), "feeds"))
}

fn overview(connection: &ConnectionOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(connection).await?;
        let admin = admin_of(&cluster);
        let overview = admin.overview().await;
        // A leader of 0.5.0 does not report a backlog.
        let backlog = if overview.is_ok() { admin.backlog().await.ok() } else { None };
        let name = |node| cluster.mesh().member(node).map_or_else(|| node.to_string(), |member| member.info.name);
        let text = overview.map(|overview| format_overview(&overview, name));
        cluster.shutdown().await;
        print_text(&text?)?;
        backlog.map_or(Ok(()), |backlog| print_text(&format_backlog(&backlog)))
    })
}

fn format_overview(overview: &EntityOverview, name_of: impl Fn(NodeId) -> String) -> String {
    use Align::{Left, Right};
    let (mut rows, mut notes) = (Vec::new(), String::new());
    for entity_type in &overview.types {
        let name = &entity_type.name;
        for host in &entity_type.hosts {
            let counts = host
                .load
                .map(|load| [load.shards, load.active, load.handled, load.failed, load.stuck].map(|it| it.to_string()));
            let [shards, active, handled, failed, stuck] =
                counts.unwrap_or_else(|| ["absent", "", "", "", ""].map(str::to_owned));
            let version = if host.version == 0 { "volatile".to_owned() } else { host.version.to_string() };
            rows.push([name.clone(), name_of(host.node), version, shards, active, handled, failed, stuck]);
        }
        if entity_type.hosts.is_empty() {
            notes +=
                &format!("no node hosts {:?}, whose states have version {} or earlier\n", name, entity_type.version);
        }
        let stored = entity_type.stored_version;
        if entity_type.hosts.iter().any(|host| host.version < stored) {
            notes += &format!(
                "some entities of {name:?} may have version {stored} already, and cannot be rolled back: only hosts of \
                 that version serve them\n"
            );
        }
        if let Some(latest) =
            entity_type.hosts.iter().map(|host| host.version).max().filter(|latest| *latest > entity_type.version)
        {
            notes += &format!(
                "version {latest} of {name:?} is hosted once all its nodes have it, or after `{} entities accept-version`\n",
                command_name()
            );
        }
    }
    let columns = [
        ("TYPE", Left),
        ("NODE", Left),
        ("VERSION", Right),
        ("SHARDS", Right),
        ("ACTIVE", Right),
        ("HANDLED", Right),
        ("FAILED", Right),
        ("STUCK", Right),
    ];
    let hosts = if rows.is_empty() { "no node hosts entities\n".to_owned() } else { table(columns, &rows) };
    let [table_size, log_size] = [overview.table_bytes, overview.log_bytes].map(bytesize::ByteSize);
    let (posts, letters) = (overview.undelivered_posts, overview.dead_letters);
    format!(
        "{hosts}\n{notes}undelivered posts: {posts}; dead letters: {letters}; table: {table_size}; log: {log_size}\n"
    )
}

fn format_backlog(backlog: &Backlog) -> String {
    let age = humantime::format_duration(Duration::from_secs(backlog.oldest_post.as_secs()));
    let keys_size = bytesize::ByteSize(backlog.idempotency_key_bytes);
    let mut text = format!("age of the oldest post: {age}; idempotency keys: {keys_size}\n");
    if !backlog.feeds.is_empty() {
        let row = |feed: &FeedInfo| [feed.type_name.clone(), feed.name.clone(), feed.pending.to_string()];
        let rows: Vec<[String; 3]> = backlog.feeds.iter().map(row).collect();
        text.push('\n');
        text += &table([("TYPE", Align::Left), ("FEED", Align::Left), ("LAG", Align::Right)], &rows);
    }
    text
}

fn stored_json(stored: StoredEntity) -> Value {
    let reminders: Vec<Value> =
        stored.reminders.iter().map(|(name, due)| json!({ "name": name, "due": time_text(*due) })).collect();
    let (version, state) = stored.state.unzip();
    json!({ "version": version, "state": state.as_ref().map(to_json), "reminders": reminders })
}

fn letter_json(letter: DeadLetter) -> Value {
    json!({
        "id": letter.id,
        "type": letter.type_name,
        "key": letter.key,
        "name": letter.name,
        "message": letter.message.as_ref().map(to_json),
        "reason": letter.reason,
        "time": time_text(letter.time),
    })
}

/// Bytes that do not decode are shown in hexadecimal.
fn to_json(encoded: &Encoded) -> Value {
    let value = encoded.decode::<ciborium::Value>().ok().map(|value| json_of(&value));
    value.unwrap_or_else(
        || json!({ "cbor": encoded.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
    )
}

fn time_text(time: SystemTime) -> String {
    // It has no form for later years.
    let latest = SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.min(latest)).to_string()
}

#[cfg(test)]
mod tests {
    use starling_entities::{EntityHost, EntityTypeOverview};

    use super::*;

    #[test]
    fn options_may_precede_the_subcommand_and_a_retry_names_its_letters() {
        let parses = |line: &str| crate::check(["node", "entities"].into_iter().chain(line.split(' '))).is_ok();
        assert_eq!(["--join a keys cart", "retry 1-1", "retry --all --type cart"].map(parses), [true; 3]);
        assert_eq!(["retry", "retry 1-1 --all", "retry --type cart"].map(parses), [false; 3]);
    }

    #[test]
    fn the_overview_says_when_a_rollback_would_leave_entities_behind() {
        let warns = |stored_version| {
            let mut host = EntityHost::default();
            host.version = 1;
            let mut cart = EntityTypeOverview::default();
            cart.hosts.push(host);
            cart.stored_version = stored_version;
            let mut overview = EntityOverview::default();
            overview.types.push(cart);
            format_overview(&overview, |node| node.to_string()).contains("cannot be rolled back")
        };
        assert_eq!([1, 2].map(warns), [false, true]);
    }
}
