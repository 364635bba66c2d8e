//! The task graphs, built with the public client. The answer of each can be checked.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::ensure;
use starling::{Cluster, Future};

use crate::measure::BenchPlan;

/// Returns its argument.
#[starling::task]
fn noop(x: u64) -> u64 {
    x
}

/// Returns the sum.
#[starling::task]
fn total(parts: &[u64]) -> u64 {
    parts.iter().sum()
}

/// Returns the sum of two numbers.
#[starling::task]
fn add(a: u64, b: u64) -> u64 {
    a + b
}

/// Returns the number plus one.
#[starling::task]
fn increment(x: u64) -> u64 {
    x + 1
}

/// Keeps a core busy for `micros` microseconds, then returns `x`.
#[starling::task]
fn spin(micros: u64, x: u64) -> u64 {
    let started = Instant::now();
    while started.elapsed() < Duration::from_micros(micros) {
        black_box(x);
    }
    x
}

/// The shape of a graph of size `n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GraphShape {
    /// `n` no-ops, and one task that depends on all of them.
    Merge,
    /// A binary reduction of `n` leaves.
    Tree,
    /// `n` tasks, each depending on the previous one.
    Chain,
    /// `n` producers, and `n` consumers that each depend on all producers.
    Shuffle,
    /// The same graph as `Merge`, of tasks that keep a core busy for a millisecond.
    Spin,
}

impl GraphShape {
    /// The shape's name in the drivers.
    pub(super) fn name(self) -> &'static str {
        match self {
            GraphShape::Merge => "merge",
            GraphShape::Tree => "tree",
            GraphShape::Chain => "chain",
            GraphShape::Shuffle => "shuffle",
            GraphShape::Spin => "spin",
        }
    }

    pub(super) fn unit(self) -> &'static str {
        "us/task"
    }

    /// The size with `--quick`.
    pub(super) fn quick(self, n: u32) -> u32 {
        match self {
            GraphShape::Tree => (n / 8).max(2),
            GraphShape::Shuffle => n / 2,
            GraphShape::Merge | GraphShape::Chain | GraphShape::Spin => n / 10,
        }
    }

    /// The factor from a run's seconds to microseconds per task, link or edge.
    pub(super) fn factor(self, n: u32) -> f64 {
        let n = f64::from(n);
        let units = match self {
            GraphShape::Merge | GraphShape::Spin => n + 1.0,
            GraphShape::Tree => 2.0 * n - 1.0,
            GraphShape::Chain => n,
            GraphShape::Shuffle => n * n,
        };
        1e6 / units
    }

    /// The note for a run of size `n`. The case is named after the size `full`.
    pub(super) fn note(self, n: u32, full: u32) -> String {
        let size = if n == full { String::new() } else { format!("at size {n} instead of {full}; ") };
        let units = match self {
            GraphShape::Merge | GraphShape::Spin => "wall time / tasks".to_owned(),
            GraphShape::Tree => "wall time / all tasks of the tree".to_owned(),
            GraphShape::Chain => "wall time / links".to_owned(),
            GraphShape::Shuffle => {
                format!(
                    "us an edge: wall time / {} dependencies between {n} producers and {n} consumers",
                    u64::from(n) * u64::from(n)
                )
            }
        };
        size + &units
    }

    /// The seconds that the tasks' own work takes on all threads. `None` for tasks without work.
    pub(super) fn ideal_s(self, n: u32, plan: &BenchPlan) -> Option<f64> {
        (self == GraphShape::Spin).then(|| f64::from(n) * 1e-3 / f64::from(plan.parallelism()))
    }

    /// Runs the graph and checks its answer.
    pub(super) async fn run(self, cluster: &Cluster, n: u32) -> anyhow::Result<()> {
        let numbers = 0..u64::from(n);
        let sum: u64 = numbers.clone().sum();
        match self {
            GraphShape::Merge => {
                let parts = cluster.map(numbers.map(noop::task));
                check_answer(cluster.submit(total::task(parts)).result().await?, sum)
            }
            GraphShape::Tree => {
                let mut level = cluster.map(numbers.map(noop::task));
                while level.len() > 1 {
                    level = next_level(cluster, level);
                }
                match level.pop() {
                    Some(root) => check_answer(root.result().await?, sum),
                    None => Ok(()),
                }
            }
            GraphShape::Chain => {
                let mut link = cluster.submit(noop::task(0));
                for _ in 0..n {
                    link = cluster.submit(increment::task(link));
                }
                check_answer(link.result().await?, n.into())
            }
            GraphShape::Shuffle => {
                let producers = cluster.map(numbers.clone().map(noop::task));
                let consumers = cluster.map(numbers.map(|_| total::task(producers.clone())));
                for answer in cluster.gather(&consumers).await? {
                    check_answer(answer, sum)?;
                }
                Ok(())
            }
            GraphShape::Spin => {
                let parts = cluster.map(numbers.map(|x| spin::task(1_000, x)));
                check_answer(cluster.submit(total::task(parts)).result().await?, sum)
            }
        }
    }
}

/// Adds adjacent pairs of values. An unpaired last value moves up unchanged.
fn next_level(cluster: &Cluster, level: Vec<Future<u64>>) -> Vec<Future<u64>> {
    let mut parents = Vec::with_capacity(level.len().div_ceil(2));
    let mut level = level.into_iter();
    while let Some(left) = level.next() {
        parents.push(match level.next() {
            Some(right) => cluster.submit(add::task(left, right)),
            None => left,
        });
    }
    parents
}

fn check_answer(actual: u64, expected: u64) -> anyhow::Result<()> {
    ensure!(actual == expected, "the answer is {actual}, not {expected}");
    Ok(())
}

/// Runs `trips` single tasks one after another. Returns the microseconds of each.
pub(super) async fn round_trips(cluster: &Cluster, trips: u32) -> anyhow::Result<Vec<f64>> {
    let mut micros = Vec::with_capacity(trips as usize);
    for trip in 0..u64::from(trips) {
        let started = Instant::now();
        let answer = cluster.submit(noop::task(trip)).result().await?;
        micros.push(started.elapsed().as_secs_f64() * 1e6);
        check_answer(answer, trip)?;
    }
    Ok(micros)
}

/// Runs `count` tasks to their end and returns their futures, which keep them alive at the scheduler.
pub(super) async fn submit_and_wait(cluster: &Cluster, count: u64) -> anyhow::Result<Vec<Future<u64>>> {
    let futures = cluster.map((0..count).map(noop::task));
    for future in &futures {
        future.wait().await?;
    }
    if let Some(last) = futures.last() {
        check_answer(last.result().await?, count - 1)?;
    }
    Ok(futures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shape_is_counted_as_its_note_says() {
        assert_eq!(GraphShape::Merge.factor(9), 1e5);
        assert_eq!(GraphShape::Tree.factor(4), 1e6 / 7.0);
        assert_eq!(GraphShape::Chain.factor(10), 1e5);
        assert_eq!(GraphShape::Shuffle.factor(200), 25.0);
        assert!(GraphShape::Shuffle.note(200, 200).contains("40000 dependencies"));
        assert!(GraphShape::Merge.note(100, 1_000).starts_with("at size 100 instead of 1000"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_shape_is_correct_on_an_embedded_cluster() {
        let cluster = Cluster::local(2).await.unwrap();
        for shape in [GraphShape::Merge, GraphShape::Tree, GraphShape::Chain, GraphShape::Shuffle, GraphShape::Spin] {
            // In a tree of odd size some values have no partner.
            let run = tokio::time::timeout(Duration::from_secs(60), shape.run(&cluster, 37));
            run.await.unwrap_or_else(|_| panic!("{shape:?} did not end")).unwrap();
        }
        assert_eq!(round_trips(&cluster, 3).await.unwrap().len(), 3);
        assert_eq!(submit_and_wait(&cluster, 10).await.unwrap().len(), 10);
    }
}
