//! Parsers for the values of options.

use std::time::Duration;

use bytesize::ByteSize;
use starling_actors::RecordConfig;
use starling_core::ids::{JobId, TaskId};
use starling_core::spec::{Amount, NAME_BYTES_MAX, REQUIREMENTS_MAX, Resources};
use starling_files::Targets;
use starling_runtime::command::command_name;
use starling_runtime::mesh::{Multiaddr, parse_addr};
use starling_runtime::store::MemoryConfig;

use crate::error::CliError;

pub(crate) fn parse_addrs(texts: &[impl AsRef<str>]) -> Result<Vec<Multiaddr>, CliError> {
    Ok(texts.iter().map(|text| parse_addr(text.as_ref())).collect::<Result<Vec<_>, _>>()?)
}

/// Parses a number of bytes such as `512MiB`, `1.5GB`, `1000000` or `4e9`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    if let Some(nbytes) = parse_scientific(text).filter(|nbytes| (1.0..u64::MAX as f64).contains(nbytes)) {
        return Ok(nbytes as u64);
    }
    let (number, unit) = split_unit(text);
    // To Dask, a bare 0.5 is half of the memory. It must not become 0 bytes, which means no limit.
    let is_fraction = unit.is_empty() && number.contains('.');
    match format!("{number} {unit}").parse() {
        // The parser saturates.
        Ok(ByteSize(u64::MAX)) if number.parse() != Ok(u64::MAX) => Err(format!("{text} is too large")),
        Ok(ByteSize(nbytes)) if !is_fraction => Ok(nbytes),
        _ => Err(format!("{text} is not a size: write it as 4GiB, 512MB or a number of bytes")),
    }
}

/// Parses a duration such as `90`, `500ms`, `30min` or `1.5 h`. The default unit is the second.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
    let (number, unit) = split_unit(text);
    // `humantime` parses only the unit, since it rejects numbers like `.5` and `0.001`. Its `M` means a month, which is
    // too easily mistaken for a minute.
    let unit = match unit {
        "" => Some(Duration::from_secs(1)),
        _ if unit.chars().all(char::is_lowercase) => humantime::parse_duration(&format!("1{unit}")).ok(),
        _ => None,
    };
    let (Ok(number), Some(unit)) = (number.parse::<f64>(), unit) else {
        return Err(format!("{text} is not a duration: write it as 90s, 30min or 12h"));
    };
    match Duration::try_from_secs_f64(number * unit.as_secs_f64()) {
        Ok(Duration::ZERO) => Err("the duration must be greater than 0".to_owned()),
        Ok(duration) if duration <= DURATION_MAX => Ok(duration),
        Ok(_) | Err(_) => Err(format!("{text} is too long: use at most 36500d")),
    }
}

/// Splits `1.5 h` into `1.5` and `h`.
fn split_unit(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    (number, unit.trim())
}

/// Parses a number with an exponent, such as `4e9`.
fn parse_scientific(text: &str) -> Option<f64> {
    text.trim().parse().ok().filter(|_| text.contains(['e', 'E']))
}

/// The value of `--memory-limit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryLimit {
    /// The worker's share of the system's limit.
    Auto,
    /// 0 for no limit.
    Bytes(u64),
}

impl MemoryLimit {
    pub(crate) fn bytes(self) -> Option<u64> {
        match self {
            MemoryLimit::Auto => None,
            MemoryLimit::Bytes(nbytes) => Some(nbytes),
        }
    }
}

/// Parses a size as [`parse_size`] does, `auto`, or a fraction of the system's limit such as `0.2`. `none` means no
/// limit, as 0 does.
pub(crate) fn parse_memory_limit(text: &str) -> Result<MemoryLimit, String> {
    let word = text.trim().to_ascii_lowercase();
    let fraction = word.parse::<f64>().ok().filter(|number| word.contains(['.', 'e']) && (0.0..=1.0).contains(number));
    Ok(match (word.as_str(), fraction) {
        ("auto", _) => MemoryLimit::Auto,
        ("none", _) => MemoryLimit::Bytes(0),
        (_, Some(fraction)) => MemoryLimit::Bytes((MemoryConfig::of_each(1).limit as f64 * fraction).ceil() as u64),
        (_, None) => MemoryLimit::Bytes(parse_size(text)?),
    })
}

/// Parses a number of workers for this many cores. As in Dask, -1 is one for each core, and `auto` is about the square
/// root of more than 4 cores.
pub(crate) fn parse_nworkers(text: &str, cores: u32) -> Result<u32, String> {
    let count = match text.parse::<i64>() {
        _ if text == "auto" && cores <= 4 => Some(cores),
        _ if text == "auto" => (1..=cores).find(|count| cores.is_multiple_of(*count) && count * count >= cores),
        Ok(count @ ..0) => u32::try_from(i64::from(cores) + 1 + count).ok(),
        parsed => parsed.ok().and_then(|count| u32::try_from(count).ok()),
    };
    count.filter(|count| (1..=1024).contains(count)).ok_or_else(|| "use 1 to 1024 workers, or auto".to_owned())
}

/// Parses the size limit of a scheduler's record, as [`parse_size`] does.
pub(crate) fn parse_record_limit(text: &str) -> Result<u64, String> {
    let limit = parse_size(text)?;
    if limit < RecordConfig::LIMIT_BYTES_MIN {
        return Err(format!(
            "{text} is too small for a recording: use at least {} bytes",
            RecordConfig::LIMIT_BYTES_MIN
        ));
    }
    Ok(limit)
}

/// Parses a worker's resources, such as `gpu=1,disk=0.5`.
pub(crate) fn parse_resources(text: &str) -> Result<Resources, String> {
    let mut resources = Resources::new();
    for part in text.split(',') {
        let (name, amount) =
            part.split_once('=').ok_or_else(|| format!("{part:?} has no amount: write resources as gpu=1,disk=0.5"))?;
        let (name, amount) = (name.trim(), amount.trim());
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(format!("{name:?} is not a valid resource name: names have 1 to {NAME_BYTES_MAX} bytes"));
        }
        let decimal = parse_scientific(amount).map(|number| number.to_string());
        let amount = Amount::parse(decimal.as_deref().unwrap_or(amount)).ok_or_else(|| {
            format!(
                "{amount:?} is not an amount of {name}: write a number with at most three decimals, such as {name}=0.5"
            )
        })?;
        if resources.insert(name.to_owned(), amount).is_some() {
            return Err(format!("the resource {name} is listed twice: list it once"));
        }
    }
    if resources.len() > REQUIREMENTS_MAX {
        return Err(format!("{} resources are too many: use at most {REQUIREMENTS_MAX}", resources.len()));
    }
    Ok(resources)
}

/// Parses a task's id as errors and logs print it, such as `3141592653.17`.
pub(crate) fn parse_task(text: &str) -> Result<TaskId, String> {
    let numbers = text.split_once('.').and_then(|(job, index)| Some((job.parse().ok()?, index.parse().ok()?)));
    let (job, index) = numbers.ok_or_else(|| {
        format!("{text} is not a task id: write it as errors print it, JOB.INDEX, such as 3141592653.17")
    })?;
    Ok(TaskId::new(JobId(job), index))
}

/// Parses a job's id as `node jobs` prints it.
pub(crate) fn parse_job(text: &str) -> Result<JobId, String> {
    let job = text
        .parse()
        .map_err(|_| format!("{text} is not a job id: write the number that `{} jobs` prints", command_name()))?;
    Ok(JobId(job))
}

/// Parses a job's name, which has 1 to [`NAME_BYTES_MAX`] bytes.
pub(crate) fn parse_job_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > NAME_BYTES_MAX {
        return Err(format!("a job's name has 1 to {NAME_BYTES_MAX} bytes, not {}", text.len()));
    }
    Ok(text.to_owned())
}

/// Parses the nodes to copy a file to, such as `all`, `2` or `rack1-a,9f3c`.
pub(crate) fn parse_targets(text: &str) -> Result<Targets, String> {
    if text == "all" {
        return Ok(Targets::All);
    }
    // A node id may be all digits. A number too large for `u16` is treated as an id.
    if let Ok(copies) = text.parse::<u16>() {
        return match copies {
            0 => Err("0 copies copy nothing: write all, a number of nodes, or their names".to_owned()),
            copies => Ok(Targets::Some(copies.into())),
        };
    }
    let names: Vec<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
    if names.iter().any(String::is_empty) {
        return Err(format!("{text:?} has an empty name: write all, a number of nodes, or their names, as in a,b"));
    }
    Ok(Targets::Named(names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_their_units() {
        assert_eq!(parse_size("4GiB"), Ok(4 << 30));
        assert_eq!(parse_size("512 MB"), Ok(512_000_000));
        assert_eq!(parse_size("17"), Ok(17));
        assert_eq!(
            ["2b", "2K", "2m", "2g", "2kib"].map(parse_size),
            [2, 2_000, 2_000_000, 2_000_000_000, 2_048].map(Ok)
        );
        assert_eq!(parse_size("1.5TiB"), Ok(3 << 39));
        assert_eq!(parse_size(&u64::MAX.to_string()), Ok(u64::MAX));
        for text in ["", "many", "-1", "0.5", "1 000", "99999999999GiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn amounts_are_read_as_dask_spells_them() {
        let half = MemoryLimit::Bytes(MemoryConfig::of_each(1).limit.div_ceil(2));
        let limits = [MemoryLimit::Auto, half, MemoryLimit::Bytes(4_000_000_000), MemoryLimit::Bytes(1)];
        assert_eq!(["auto", "0.5", "4e9", "1"].map(parse_memory_limit), limits.map(Ok));
        assert_eq!(parse_resources("MEMORY=100e9").unwrap()["MEMORY"], Amount::whole(100_000_000_000));
        for text in ["1.5", "-4e9", "1e30", "nan", "inf"] {
            assert!(parse_memory_limit(text).is_err(), "{text}");
        }
        let counts = [("auto", 4), ("auto", 32), ("-1", 8), ("3", 8)].map(|(text, cores)| parse_nworkers(text, cores));
        assert_eq!(counts, [4, 8, 8, 3].map(Ok));
        assert!(["0", "-9", "many"].iter().all(|text| parse_nworkers(text, 8).is_err()));
    }

    #[test]
    fn an_address_may_have_dasks_scheme() {
        assert_eq!(parse_addrs(&["tcp://a:1", "tls://[::1]:2"]).unwrap(), parse_addrs(&["a:1", "[::1]:2"]).unwrap());
    }

    #[test]
    fn durations_are_read_with_their_units() {
        let seconds = ["90", "90 s", "30m", "1.5h", "2 days", ".5s", "0.001h", "250ms"]
            .map(|text| parse_duration(text).unwrap().as_secs_f64());
        assert_eq!(seconds, [90.0, 90.0, 1_800.0, 5_400.0, 172_800.0, 0.5, 3.6, 0.25]);
        for text in ["", "h", "-1s", "1.2.3s", "3 moons", "30M", "2h30m", "0", "99999999999999999999d"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn resources_are_parsed_and_errors_name_the_bad_part() {
        let resources = parse_resources("gpu=1, disk = 0.5").unwrap();
        let expected = [("disk".to_owned(), Amount(500)), ("gpu".to_owned(), Amount::whole(1))];
        assert_eq!(resources, Resources::from(expected));
        for (text, expected_text) in [
            ("", "has no amount"),
            ("gpu", "\"gpu\" has no amount"),
            ("gpu=1,", "has no amount"),
            ("=1", "is not a valid resource name"),
            ("gpu=", "is not an amount of gpu"),
            ("gpu=-1", "is not an amount of gpu"),
            ("gpu=0.0001", "at most three decimals"),
            ("gpu=1,gpu=2", "gpu is listed twice"),
        ] {
            let error = parse_resources(text).unwrap_err();
            assert!(error.contains(expected_text), "{text}: {error}");
        }
        assert!(parse_resources(&format!("{}=1", "x".repeat(NAME_BYTES_MAX + 1))).is_err());
        let many: Vec<String> = (0..=REQUIREMENTS_MAX).map(|number| format!("r{number}=1")).collect();
        assert!(parse_resources(&many.join(",")).unwrap_err().contains("too many"));
        assert!(parse_resources(&many[1..].join(",")).is_ok());
    }

    #[test]
    fn a_task_is_read_as_it_is_printed() {
        let task = TaskId::new(JobId(u32::MAX), 17);
        assert_eq!(parse_task(&task.to_string()), Ok(task));
        for text in ["", "17", "1.", ".1", "1.2.3", "a.b", "4294967296.0", "-1.0"] {
            assert!(parse_task(text).is_err(), "{text}");
        }
    }

    #[test]
    fn targets_are_all_a_number_or_names() {
        let named = |names: &[&str]| Ok(Targets::Named(names.iter().map(|&name| name.to_owned()).collect()));
        assert_eq!(parse_targets("all"), Ok(Targets::All));
        assert_eq!(parse_targets("2"), Ok(Targets::Some(2)));
        assert_eq!(parse_targets("worker-1"), named(&["worker-1"]));
        assert_eq!(parse_targets("a, 9f3c"), named(&["a", "9f3c"]));
        assert_eq!(parse_targets("3141592653589"), named(&["3141592653589"]));
        for text in ["", "0", "a,", ",a"] {
            assert!(parse_targets(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_record_that_could_hold_nothing_is_refused() {
        assert_eq!(parse_record_limit("64MiB"), Ok(64 << 20));
        assert!(parse_record_limit("10").unwrap_err().contains("at least"));
        assert!(parse_record_limit("much").is_err());
    }
}
