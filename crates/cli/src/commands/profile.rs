//! `node profile`, which shows in which functions running tasks spend their time.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use starling_actors::{Cluster, Profile, ProfileStack};

use crate::cluster::connect::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::error::CliError;
use crate::output::print::{print, print_text};
use crate::process::runtime::block_on;
use crate::text::table_format::{Align, sanitize, table};

/// The maximum number of functions in the table.
const FUNCTIONS_SHOWN: usize = 20;
/// The number of frames in the table for each function.
const FRAMES_SHOWN: usize = 3;

/// The options of `node profile`.
#[derive(Debug, Args)]
pub(crate) struct ProfileOptions {
    /// The time to sample, at most 30 seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0, value_parser = parse_seconds)]
    seconds: f32,

    /// Only the tasks of this worker, given by its name or by a prefix of its node's id.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Write all stacks to this file, in the folded format that flame graph tools read.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

fn parse_seconds(text: &str) -> Result<f32, String> {
    let seconds = text.parse::<f32>().ok().filter(|seconds| *seconds > 0.0 && *seconds <= 30.0);
    seconds
        .ok_or_else(|| format!("{text} is not a valid duration for a profile: use more than 0 and at most 30 seconds"))
}

/// Runs `node profile`.
pub(crate) fn profile(options: &ProfileOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&options.connection).await?;
        let profile = take_profile(&cluster, options).await;
        cluster.shutdown().await;
        let profile = profile?;
        let Some(path) = &options.output else { return print_text(&summary(&profile)) };
        let written = std::fs::write(path, format_folded(&profile));
        written.map_err(|source| CliError::WriteProfile { path: path.clone(), source })?;
        print(format_args!("{}: {} samples, {} stacks", path.display(), profile.samples, profile.stacks.len()))
    })
}

async fn take_profile(cluster: &Cluster, options: &ProfileOptions) -> Result<Profile, CliError> {
    let node = options.node.as_deref().map(|name| cluster.find_worker(name)).transpose()?;
    Ok(cluster.profile(node, options.seconds).await?)
}

/// The folded stack format: one line per stack, with semicolon-separated frames and a sample count.
fn format_folded(profile: &Profile) -> String {
    let line = |stack: &ProfileStack| {
        let names = std::iter::once(&stack.function).chain(&stack.frames);
        let names: Vec<String> = names.map(|name| sanitize(name).replace(';', ",")).collect();
        format!("{} {}\n", names.join(";"), stack.samples)
    };
    profile.stacks.iter().map(line).collect()
}

/// The sample counts of a task function and of its innermost frames.
#[derive(Default)]
struct FunctionSamples<'a> {
    samples: u64,
    frames: BTreeMap<&'a str, u64>,
}

/// A human-readable summary of the functions and their hottest frames.
fn summary(profile: &Profile) -> String {
    if profile.samples == 0 {
        return "no task ran\n".to_owned();
    }
    let mut functions: BTreeMap<&str, FunctionSamples<'_>> = BTreeMap::new();
    for stack in &profile.stacks {
        let function = functions.entry(&stack.function).or_default();
        function.samples += stack.samples;
        if let Some(frame) = stack.frames.last() {
            *function.frames.entry(frame).or_default() += stack.samples;
        }
    }
    let mut rows: Vec<[String; 4]> = Vec::new();
    let functions = sort_by_samples(functions, |function| function.samples);
    for (name, function) in functions.iter().take(FUNCTIONS_SHOWN) {
        let mut first = [percent(function.samples, profile.samples), (*name).to_owned()];
        let frames = sort_by_samples(function.frames.clone(), |samples| *samples);
        let top_frames =
            frames.iter().take(FRAMES_SHOWN).map(|(frame, samples)| (percent(*samples, function.samples), *frame));
        let top_frames = top_frames.chain(frames.is_empty().then(|| (String::new(), "")));
        rows.extend(top_frames.map(|(share, frame)| {
            let [time, name] = std::mem::take(&mut first);
            [time, name, share, frame.to_owned()]
        }));
    }
    let columns = [("TIME", Align::Right), ("FUNCTION", Align::Left), ("OF IT", Align::Right), ("IN", Align::Left)];
    let mut text = table(columns, &rows);
    if functions.len() > FUNCTIONS_SHOWN {
        let more = functions.len() - FUNCTIONS_SHOWN;
        text += &format!("and {more} more functions: --output FILE writes all\n");
    }
    text
}

/// The entries with the most samples first.
fn sort_by_samples<T>(entries: BTreeMap<&str, T>, samples: impl Fn(&T) -> u64) -> Vec<(&str, T)> {
    let mut entries: Vec<(&str, T)> = entries.into_iter().collect();
    // The sort is stable, so ties stay in name order.
    entries.sort_by_key(|(_, entry)| std::cmp::Reverse(samples(entry)));
    entries
}

fn percent(part: u64, total: u64) -> String {
    format!("{:.0}%", part as f64 * 100.0 / total.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(stacks: &[(&str, &[&str], u64)]) -> Profile {
        let stack = |&(function, frames, samples): &(&str, &[&str], u64)| ProfileStack {
            function: function.to_owned(),
            frames: frames.iter().map(|frame| (*frame).to_owned()).collect(),
            samples,
        };
        Profile { samples: stacks.iter().map(|stack| stack.2).sum(), stacks: stacks.iter().map(stack).collect() }
    }

    #[test]
    fn a_folded_line_has_the_stack_from_the_function_inwards() {
        assert_eq!(
            format_folded(&profile(&[("my::count", &["my::count", "my::split"], 7)])),
            "my::count;my::count;my::split 7\n"
        );
    }

    #[test]
    fn a_name_with_a_semicolon_stays_one_frame() {
        assert_eq!(format_folded(&profile(&[("f", &["sum<[u8; 4]>"], 1)])), "f;sum<[u8, 4]> 1\n");
    }

    #[test]
    fn functions_are_shown_with_their_hottest_frames() {
        let profile = profile(&[
            ("my::count", &["my::count", "my::split"], 50),
            ("my::read", &["(waits)"], 20),
            ("my::count", &["my::count"], 20),
            ("my::count", &["my::join", "my::split"], 10),
        ]);
        let expected = "\
TIME  FUNCTION   OF IT  IN
 80%  my::count    75%  my::split
                   25%  my::count
 20%  my::read    100%  (waits)
";
        assert_eq!(summary(&profile), expected);
    }

    #[test]
    fn a_function_without_frames_has_a_line_too() {
        assert_eq!(summary(&profile(&[("f", &[], 1)])), "TIME  FUNCTION  OF IT  IN\n100%  f\n");
    }

    #[test]
    fn an_empty_profile_prints_a_message() {
        assert_eq!(summary(&Profile::default()), "no task ran\n");
    }

    #[test]
    fn a_time_beyond_the_bound_is_refused() {
        assert!(parse_seconds("31").is_err());
    }
}
