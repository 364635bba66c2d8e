//! `node submit`, which runs a task by its name.

use std::future::Future;
use std::time::Duration;

use clap::Args;
use starling_actors::Cluster;
use starling_runtime::task::Call;
use starling_runtime::value::Value;

use crate::cluster::connect::connect_as;
use crate::cluster::connection::ConnectionOptions;
use crate::commands::jobs;
use crate::config::parse::parse_job_name;
use crate::error::CliError;
use crate::output::print::{eprint_line, print};
use crate::process::runtime::block_on;

/// The timeout for the cluster's confirmation that a task is cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of `node submit`.
#[derive(Debug, Args)]
pub(crate) struct SubmitOptions {
    /// The path of the task's function, such as my_crate::count, or a suffix of the path that no other task has.
    #[arg(value_name = "TASK")]
    task: String,

    /// The arguments as a JSON array, such as '["a.txt", 3]'.
    #[arg(value_name = "ARGS", default_value = "[]")]
    args: String,

    /// A name for the job, which `node jobs` lists.
    #[arg(long, value_name = "NAME", value_parser = parse_job_name)]
    name: Option<String>,

    /// Exit at once and print the job's number instead of the result. The job continues, and its result is kept until
    /// `node forget JOB`. `node result JOB` prints the result.
    #[arg(long)]
    detach: bool,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Runs `node submit`.
pub(crate) fn submit(options: &SubmitOptions) -> Result<(), CliError> {
    // Validate the arguments before connecting.
    let call = Call::from_json(&options.task, &options.args)?;
    block_on(async {
        let cluster = connect_as(&options.connection, options.name.clone(), None).await?;
        if options.detach {
            let detached = jobs::detach(&cluster, call).await;
            cluster.shutdown().await;
            let (job, message) = detached?;
            eprint_line(format_args!("{message}"));
            return print(format_args!("{job}"));
        }
        let result_json = run(&cluster, call, interrupt()).await;
        cluster.shutdown().await;
        print(format_args!("{}", result_json?))
    })
}

/// Resolves at Ctrl-C. If the handler cannot be installed, Ctrl-C ends the process as usual.
async fn interrupt() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending().await
    }
}

/// Runs the call and returns its result as JSON. If `interrupt` resolves first, the task is cancelled.
async fn run(cluster: &Cluster, call: Call<Value>, interrupt: impl Future<Output = ()>) -> Result<String, CliError> {
    let def = call.def();
    let future = cluster.submit(call);
    let value = tokio::select! {
        value = future.value() => value?,
        () = interrupt => {
            future.cancel();
            // The future resolves once the cluster has cancelled the task. The user does not wait long for that.
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, future.wait()).await;
            return Err(CliError::Interrupted);
        }
    };
    Ok(def.show(&value)?)
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::{Condvar, Mutex};

    use clap::Parser;
    use starling_core::failure::FailureCause;
    use starling_runtime::task::ClientError;
    use tokio::sync::Notify;

    use crate::arguments::{Cli, NodeCommand};
    use crate::error::USAGE;

    use super::*;

    #[starling_macros::task(crate = starling_runtime)]
    fn lengths(texts: &[String], times: usize) -> Result<Vec<usize>, String> {
        if times == 0 {
            return Err("times must be positive".to_owned());
        }
        Ok(texts.iter().map(|text| text.len() * times).collect())
    }

    static STARTED: Notify = Notify::const_new();
    static MAY_END: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

    /// Notifies the test when it starts, and runs until the test lets it end.
    #[starling_macros::task(crate = starling_runtime)]
    fn long() {
        STARTED.notify_one();
        let may_end = MAY_END.0.lock().unwrap();
        drop(MAY_END.1.wait_while(may_end, |may_end| !*may_end).unwrap());
    }

    fn options(args: &[&str]) -> SubmitOptions {
        let cli = Cli::try_parse_from(["node", "submit"].iter().chain(args)).unwrap();
        match cli.command {
            Some(NodeCommand::Submit(options)) => options,
            other => panic!("not a submission: {other:?}"),
        }
    }

    #[test]
    fn arguments_are_optional() {
        let minimal = options(&["my::count"]);
        assert_eq!((minimal.task.as_str(), minimal.args.as_str(), minimal.name), ("my::count", "[]", None));
        assert!(!minimal.detach);
        let full = options(&["count", "[-1]", "--name", "nightly", "--detach", "--join", "10.12.0.10"]);
        assert_eq!((full.args.as_str(), full.name.as_deref(), full.detach), ("[-1]", Some("nightly"), true));
        assert_eq!(full.connection.join, ["10.12.0.10"]);
        let long = "x".repeat(257);
        for invalid in [&["node", "submit"][..], &["node", "submit", "a", "--name", &long]] {
            assert!(Cli::try_parse_from(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn an_invalid_name_or_argument_is_a_usage_error_before_connecting() {
        for (args, message) in [
            (["lenghts", "[]"], "did you mean starling_cli::commands::submit::tests::lengths?"),
            (["lengths", "[]"], "takes 2 arguments, not 0"),
            (["lengths", r#"[["a"], -1]"#], "argument 2 of starling_cli::commands::submit::tests::lengths("),
            (["lengths", "{}"], "are not a JSON array"),
        ] {
            let error = submit(&options(&args)).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
            assert_eq!(error.exit_code(), USAGE);
        }
        let error = submit(&options(&["lengths", r#"[["a"], 1]"#, "--config", "/dev/null"])).unwrap_err();
        assert!(matches!(error, CliError::NoCluster), "{error}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_result_is_one_line_of_json_and_an_error_the_tasks_own() {
        let cluster = Cluster::local(1).await.unwrap();
        let call = |args| Call::from_json("lengths", args).unwrap();
        let result_json = run(&cluster, call(r#"[["a", "bcd"], 2]"#), pending()).await;
        assert_eq!(result_json.unwrap(), "[2,6]");
        match run(&cluster, call("[[], 0]"), pending()).await {
            Err(CliError::Client(error)) => {
                let ClientError::Failed(failure) = *error else { panic!("not a failure: {error}") };
                assert_eq!(failure.name, "starling_cli::commands::submit::tests::lengths");
                let cause = FailureCause::Error { message: "times must be positive".to_owned(), sources: Vec::new() };
                assert_eq!(failure.cause, cause);
            }
            other => panic!("not the task's error: {other:?}"),
        }
        cluster.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ctrl_c_cancels_the_task_and_reports_it() {
        let cluster = Cluster::local(1).await.unwrap();
        let outcome = run(&cluster, Call::from_json("long", "[]").unwrap(), STARTED.notified()).await;
        assert!(matches!(outcome, Err(CliError::Interrupted)), "{outcome:?}");
        *MAY_END.0.lock().unwrap() = true;
        MAY_END.1.notify_all();
        // The cluster still works.
        let after = run(&cluster, Call::from_json("lengths", r#"[["a"], 1]"#).unwrap(), pending()).await;
        assert_eq!(after.unwrap(), "[1]");
        cluster.shutdown().await;
    }
}
