//! Benchmark output: one JSON line per finished measurement, and a summary table.
//!
//! An object is written to standard output as soon as it is measured, so that a later failure does not lose it.
//! Everything else goes to standard error.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;

use serde::Serialize;
use serde_json::Value;

use crate::measure::{Measurements, median};

/// The field for the size of a graph, in cases where it varies.
pub(crate) const SIZE: &str = "n";

/// The name of Starling in the output.
pub(crate) const STARLING: &str = "starling";

/// One finished measurement. The values of a failed one are null.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ResultLine {
    bench: &'static str,
    case: String,
    system: String,
    runs: usize,
    unit: &'static str,
    median: Option<f64>,
    min: Option<f64>,
    max: Option<f64>,
    /// The CPU seconds of an average run: all processes of the cluster, and the client.
    cpu_s: Option<f64>,
    /// The sum of the peak memory of these processes.
    peak_rss_mb: Option<u64>,
    /// True if the answer was checked and right.
    ok: bool,
    note: String,
    /// Fields that only this case has.
    #[serde(flatten)]
    extra: BTreeMap<&'static str, Value>,
}

impl ResultLine {
    /// A measurement. Its answers count as correct unless [`wrong`](ResultLine::wrong) marks them.
    pub(crate) fn new(
        bench: &'static str,
        case: impl Into<String>,
        system: impl Into<String>,
        unit: &'static str,
        measured: &Measurements,
    ) -> ResultLine {
        let values = &measured.values;
        let min = values.iter().copied().reduce(f64::min);
        let max = values.iter().copied().reduce(f64::max);
        let runs = values.len();
        ResultLine {
            bench,
            case: case.into(),
            system: system.into(),
            runs,
            unit,
            median: median(values).map(round_significant),
            min: min.map(round_significant),
            max: max.map(round_significant),
            cpu_s: (runs > 0).then(|| round_significant(measured.used.cpu_s / runs as f64)),
            peak_rss_mb: (runs > 0).then_some(measured.used.peak_rss_mb),
            ok: runs > 0,
            note: String::new(),
            extra: BTreeMap::new(),
        }
    }

    /// A measurement that failed.
    pub(crate) fn failed(
        bench: &'static str,
        case: impl Into<String>,
        system: impl Into<String>,
        unit: &'static str,
        reason: impl fmt::Display,
    ) -> ResultLine {
        let reason = format!("{reason:#}");
        ResultLine::new(bench, case, system, unit, &Measurements::default())
            .note(reason.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// Appends a human-readable note.
    pub(crate) fn note(mut self, note: impl AsRef<str>) -> ResultLine {
        let note = note.as_ref();
        if !note.is_empty() {
            if !self.note.is_empty() {
                self.note.push_str("; ");
            }
            self.note.push_str(note);
        }
        self
    }

    /// Adds a field.
    pub(crate) fn with(mut self, field: &'static str, value: impl Into<Value>) -> ResultLine {
        self.extra.insert(field, value.into());
        self
    }

    /// Adds a numeric field, rounded like the others.
    pub(crate) fn with_figure(self, field: &'static str, value: f64) -> ResultLine {
        self.with(field, round_significant(value))
    }

    /// Clears CPU time and memory, which were not measured.
    pub(crate) fn without_usage(mut self) -> ResultLine {
        self.cpu_s = None;
        self.peak_rss_mb = None;
        self
    }

    /// Marks the answer as wrong if `wrong` is true.
    pub(crate) fn wrong(mut self, wrong: bool) -> ResultLine {
        self.ok = self.ok && !wrong;
        self
    }
}

/// Rounds to four digits. Runs differ by more than that.
fn round_significant(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return 0.0;
    }
    let digits = 3 - value.abs().log10().floor() as i32;
    let factor = 10_f64.powi(digits.min(15));
    (value * factor).round() / factor
}

/// The measurements so far.
#[derive(Default)]
pub(crate) struct BenchReport {
    lines: Vec<ResultLine>,
    /// A note for every line, if other programs kept the machine busy when the measurements began.
    load_note: String,
}

impl BenchReport {
    /// Starts an empty report. Prints the machine, and notes whether other programs keep it busy.
    pub(crate) fn new() -> BenchReport {
        let machine = MachineInfo::detect();
        eprint_line(format_args!("{machine}"));
        BenchReport { lines: Vec::new(), load_note: machine.load_warning() }
    }

    /// Prints a line, and stores it for the table.
    pub(crate) fn push(&mut self, line: ResultLine) {
        let line = line.note(&self.load_note);
        match serde_json::to_string(&line) {
            Ok(text) => {
                let mut stdout = std::io::stdout().lock();
                // The reader of the output may be gone. The table still shows the line.
                let _ = writeln!(stdout, "{text}").and_then(|()| stdout.flush());
            }
            Err(error) => eprint_line(format_args!("a line could not be written: {error}")),
        }
        self.lines.push(line);
    }

    /// A line with the sums over these cases of one system.
    #[cfg(feature = "queries")]
    pub(crate) fn total(
        &self,
        bench: &'static str,
        case: &str,
        system: &str,
        unit: &'static str,
        cases: &[&str],
    ) -> ResultLine {
        let mut total = ResultLine::new(bench, case, system, unit, &Measurements::default());
        let (mut sums, mut cpu_s) = ([0.0; 3], 0.0);
        for name in cases {
            let line = self.lines.iter().find(|line| line.system == system && line.case == *name && line.ok);
            let Some((line, [median, min, max])) =
                line.and_then(|line| Some((line, [line.median?, line.min?, line.max?])))
            else {
                return ResultLine::failed(bench, case, system, unit, format!("{name} is not measured"));
            };
            total.runs = if total.runs == 0 { line.runs } else { total.runs.min(line.runs) };
            sums = [sums[0] + median, sums[1] + min, sums[2] + max];
            cpu_s += line.cpu_s.unwrap_or(0.0);
            total.peak_rss_mb = total.peak_rss_mb.max(line.peak_rss_mb);
        }
        [total.median, total.min, total.max] = sums.map(|sum| Some(round_significant(sum)));
        total.cpu_s = Some(round_significant(cpu_s));
        total.ok = !cases.is_empty();
        total
    }

    /// True if all answers of Starling were right.
    pub(crate) fn starling_is_correct(&self) -> bool {
        self.lines.iter().filter(|line| line.system == STARLING).all(|line| line.ok)
    }

    /// Prints the ratio between Starling and each other system for every case that both have.
    pub(crate) fn ratios(&self) {
        for line in &self.lines {
            if let Some(text) = self.ratio(line) {
                eprint_line(format_args!("{text}"));
            }
        }
    }

    fn ratio(&self, other: &ResultLine) -> Option<String> {
        if other.system == STARLING || !other.ok {
            return None;
        }
        let starling = self.lines.iter().find(|line| line.system == STARLING && line.case == other.case && line.ok)?;
        let (starling_median, peer_median) = (starling.median?, other.median?);
        // A higher rate is better, and a shorter time.
        let ratio =
            if starling.unit.ends_with("/s") { starling_median / peer_median } else { peer_median / starling_median };
        let unit = starling.unit;
        let sizes = match (starling.extra.get(SIZE), other.extra.get(SIZE)) {
            (Some(ours), Some(theirs)) if ours != theirs => format!(" (at sizes {ours} and {theirs})"),
            _ => String::new(),
        };
        Some(format!(
            "{}: starling {starling_median} {unit}, {} {peer_median} {unit}: {ratio:.2}x{sizes}",
            starling.case, other.system
        ))
    }

    /// Prints all lines as a table.
    pub(crate) fn table(&self) {
        let head = ["case", "system", "median", "min", "max", "unit", "runs", "cpu s", "peak MB", "ok", "note"];
        let mut rows: Vec<Vec<String>> = vec![head.map(str::to_owned).to_vec()];
        rows.extend(self.lines.iter().map(row));
        let widths: Vec<usize> = (0..head.len())
            .map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0))
            .collect();
        eprint_line(format_args!(""));
        for row in rows {
            let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            eprint_line(format_args!("{}", cells.join("  ").trim_end()));
        }
    }
}

fn row(line: &ResultLine) -> Vec<String> {
    let figure = |value: Option<f64>| value.map_or("-".to_owned(), |value| value.to_string());
    let extra = line.extra.iter().map(|(field, value)| format!("{field} {value}"));
    let note: Vec<String> = extra.chain(Some(line.note.clone()).filter(|note| !note.is_empty())).collect();
    vec![
        line.case.clone(),
        line.system.clone(),
        figure(line.median),
        figure(line.min),
        figure(line.max),
        line.unit.to_owned(),
        line.runs.to_string(),
        figure(line.cpu_s),
        line.peak_rss_mb.map_or("-".to_owned(), |value| value.to_string()),
        if line.ok { "yes" } else { "NO" }.to_owned(),
        note.join("; "),
    ]
}

/// The machine and the commit that the results belong to.
struct MachineInfo {
    cores: usize,
    model: String,
    commit: String,
    /// The one-minute load average.
    load: Option<f64>,
}

impl MachineInfo {
    fn detect() -> MachineInfo {
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let commit = std::process::Command::new("git")
            .args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty"])
            .output()
            .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
            .unwrap_or_default();
        MachineInfo {
            cores: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            model: model.map_or("unknown processor", |(_, model)| model.trim()).to_owned(),
            commit,
            load: load.split_whitespace().next().and_then(|load| load.parse().ok()),
        }
    }

    /// A warning if the load makes the results unreliable.
    fn load_warning(&self) -> String {
        match self.load {
            Some(load) if load > 0.5 => format!("the machine was busy before: load {load} on {} cores", self.cores),
            _ => String::new(),
        }
    }
}

impl fmt::Display for MachineInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cores of {}, commit {}", self.cores, self.model, self.commit)?;
        match self.load {
            Some(load) => write!(f, ", load {load}"),
            None => Ok(()),
        }
    }
}

/// Prints a line to standard error.
pub(crate) fn eprint_line(text: fmt::Arguments<'_>) {
    // A closed standard error is ignored.
    let _ = writeln!(std::io::stderr(), "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::ResourceUsage;

    fn measured(values: &[f64]) -> Measurements {
        Measurements { values: values.to_vec(), used: ResourceUsage { cpu_s: 1.5, peak_rss_mb: 91 } }
    }

    #[test]
    fn a_line_has_the_fields_of_the_contract_in_its_order() {
        let line = ResultLine::new("tasks", "merge-100k", STARLING, "us/task", &measured(&[2.9, 2.8, 3.3]));
        assert_eq!(
            serde_json::to_string(&line).unwrap(),
            r#"{"bench":"tasks","case":"merge-100k","system":"starling","runs":3,"unit":"us/task","median":2.9,"min":2.8,"max":3.3,"cpu_s":0.5,"peak_rss_mb":91,"ok":true,"note":""}"#
        );
    }

    #[test]
    fn extra_fields_are_flattened() {
        let line = ResultLine::new("tasks", "spin1ms-10k", STARLING, "us/task", &measured(&[600.0]));
        let value = serde_json::to_value(line.with_figure("efficiency", 0.83333).note("a").note("b")).unwrap();
        assert_eq!(value["efficiency"], 0.8333);
        assert_eq!(value["note"], "a; b");
    }

    #[test]
    fn a_failed_measurement_has_no_values_and_gives_the_reason() {
        let line = ResultLine::failed("csv", "count-quoted", "dask", "GB/s", "EOF inside\n string");
        let value = serde_json::to_value(line).unwrap();
        assert_eq!(value["ok"], false);
        assert_eq!(value["median"], Value::Null);
        assert_eq!(value["runs"], 0);
        assert_eq!(value["note"], "EOF inside string");
    }

    #[test]
    fn figures_are_rounded_to_four_digits() {
        assert_eq!(round_significant(123_456.0), 123_500.0);
        assert_eq!(round_significant(0.001_234_56), 0.001_235);
        assert_eq!(round_significant(0.0), 0.0);
        assert_eq!(round_significant(f64::NAN), 0.0);
    }

    #[test]
    fn a_ratio_says_how_much_better_we_are_for_times_and_for_rates() {
        let mut report = BenchReport::default();
        report.lines.push(ResultLine::new("tasks", "a", STARLING, "us/task", &measured(&[2.0])));
        report.lines.push(ResultLine::new("csv", "b", STARLING, "GB/s", &measured(&[2.0])));
        let dask = ResultLine::new("tasks", "a", "dask", "us/task", &measured(&[500.0]));
        assert_eq!(report.ratio(&dask).unwrap(), "a: starling 2 us/task, dask 500 us/task: 250.00x");
        let polars = ResultLine::new("csv", "b", "polars", "GB/s", &measured(&[1.6]));
        assert_eq!(report.ratio(&polars).unwrap(), "b: starling 2 GB/s, polars 1.6 GB/s: 1.25x");
        let failed = ResultLine::failed("csv", "b", "dask", "GB/s", "no");
        assert!(report.ratio(&failed).is_none());
    }

    #[test]
    fn a_ratio_of_different_sizes_is_flagged() {
        let mut report = BenchReport::default();
        report.lines.push(ResultLine::new("tasks", "a", STARLING, "us/task", &measured(&[2.0])).with(SIZE, 1_000));
        let same = ResultLine::new("tasks", "a", "ray", "us/task", &measured(&[4.0])).with(SIZE, 1_000);
        assert!(report.ratio(&same).unwrap().ends_with("2.00x"));
        let other = ResultLine::new("tasks", "a", "ray", "us/task", &measured(&[4.0])).with(SIZE, 100);
        assert!(report.ratio(&other).unwrap().ends_with("2.00x (at sizes 1000 and 100)"));
    }

    #[test]
    fn a_busy_machine_is_reported() {
        let machine = |load| MachineInfo { cores: 2, model: "m".into(), commit: "c".into(), load: Some(load) };
        assert_eq!(machine(0.2).load_warning(), "");
        assert!(machine(3.5).load_warning().contains("load 3.5 on 2 cores"));
    }
}
