//! Replays the cases that `record.py` has written, each with random blocks.

use std::io::Read;

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::{StreamExt, stream};
use serde::Deserialize;
use starling_actors::Cluster;

use crate::comparison::{Tolerance, difference};
use crate::context::{Context, seed};
use crate::expressions::Expression;
use crate::stored::{StoredArray, StoredTolerance};

/// The number of cases that are computed at the same time.
const CONCURRENT_CASES: usize = 16;

/// The number of differences that a failure shows.
const REPORTED_MAX: usize = 40;

#[derive(Deserialize)]
struct Case {
    expression: Expression,
    inputs: Vec<StoredArray>,
    result: StoredArray,
    near: Option<StoredTolerance>,
}

impl Case {
    /// Describes how our result differs from NumPy's, if it does.
    async fn problem(&self, elements: &Bytes, context: &Context<'_>) -> Option<String> {
        let computed = async {
            let mut inputs = Vec::with_capacity(self.inputs.len());
            for input in &self.inputs {
                inputs.push(context.array_from(&input.chunk(elements)).await?);
            }
            self.expression.evaluate(context, &inputs).await?.compute_chunk().await
        };
        let tolerance = self.near.as_ref().map_or(Tolerance::Same, |near| near.tolerance(elements));
        match computed.await {
            Ok(found) => difference(&found, &self.result.chunk(elements), &tolerance),
            Err(error) => Some(error.to_string()),
        }
    }
}

/// The cases, and the elements of their arrays.
fn cases() -> (Vec<Case>, Bytes) {
    let mut bytes = Vec::new();
    GzDecoder::new(&include_bytes!("cases.gz")[..]).read_to_end(&mut bytes).unwrap();
    let end = bytes.iter().position(|byte| *byte == b'\n').unwrap();
    let cases = serde_json::from_slice(&bytes[..end]).unwrap();
    (cases, Bytes::from(bytes).slice(end + 1..))
}

#[tokio::test(flavor = "multi_thread")]
async fn results_match_recorded_numpy_for_any_chunking() {
    let (mut cases, elements) = cases();
    cases.retain(|case| case.expression.has_features());
    let (cluster, directory, seed) = (Cluster::local(2).await.unwrap(), tempfile::tempdir().unwrap(), seed());
    let (cluster, directory, elements) = (&cluster, directory.path(), &elements);
    let problems = stream::iter(cases.iter().enumerate()).map(|(number, case)| {
        let context = Context::new(cluster, directory, seed.wrapping_add(number as u64));
        async move {
            let problem = case.problem(elements, &context).await?;
            let expression = serde_json::to_string(&case.expression).unwrap();
            Some(format!("case {number}, {expression}: {problem}"))
        }
    });
    let problems: Vec<String> =
        problems.buffer_unordered(CONCURRENT_CASES).filter_map(std::future::ready).collect().await;
    let shown = problems.iter().take(REPORTED_MAX).cloned().collect::<Vec<_>>().join("\n");
    assert!(problems.is_empty(), "{} of {} cases differ:\n{shown}", problems.len(), cases.len());
}
