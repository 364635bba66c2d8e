//! Differential tests against a NumPy subprocess: random expressions, and files that each side writes for the other.
//!
//! `.ci/venv` provides the Python environment. Without Python or a network these tests are skipped.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::any;
use proptest::sample::select;
use proptest::test_runner::{Config, TestCaseError, TestRunner};
use serde::{Deserialize, Serialize};
use serde_json::json;
use starling_actors::Cluster;
use starling_arrays::{AnyArray, ArrayError, Chunk, DType, Element};
use starling_kernels::with_element;
use starling_testing::{ci_script, skip};
use tokio::runtime::Runtime;

use crate::comparison::{Tolerance, difference};
use crate::context::{Context, seed};
use crate::expressions::Expression;
use crate::generator::random_expression;
use crate::stored::{StoredArray, StoredTolerance};

const PACKAGES: [&str; 3] = ["numpy==2.4.6", "xarray==2026.9.0", "zarr==3.1.6"];

/// The number of random expressions.
const EXPRESSIONS: u32 = 150;

/// The path of a Python that has the packages; `None` if they cannot be installed.
pub(crate) fn python() -> Option<PathBuf> {
    let packages = PACKAGES.join(", ");
    environment().inspect_err(|error| skip("numpy", &format!("pip cannot install {packages}: {error}"))).ok()
}

fn environment() -> io::Result<PathBuf> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-numpy");
    let options = ["--no-cache-dir", "--retries=1", "--only-binary=:all:"];
    run(ci_script("venv").args(["--pins", "numpy"]).arg(&directory).args(options).args(PACKAGES))?;
    Ok(directory.join("bin/python"))
}

/// Runs a command to completion. The error has the last line that it printed.
fn run(command: &mut Command) -> io::Result<()> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let error_output = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(error_output.lines().last().unwrap_or("the command failed").to_owned()))
}

/// A running `live.py`.
struct Numpy {
    process: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Request<'a> {
    Evaluate { expression: &'a Expression, inputs: Vec<StoredArray> },
    Load { path: &'a str },
    Save { array: StoredArray, path: &'a str, layout: &'a str },
}

#[derive(Deserialize)]
struct Response {
    /// The number of bytes that follow.
    nbytes: usize,
    array: Option<StoredArray>,
    near: Option<StoredTolerance>,
    error: Option<String>,
}

impl Numpy {
    /// Starts NumPy; `None` if it cannot be installed.
    fn start() -> Option<Numpy> {
        let python = python()?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/numpy/live.py");
        let mut command = Command::new(python);
        // Write no bytecode into the source directory.
        command.arg("-B").arg(script).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let requests = process.stdin.take().unwrap();
        let responses = BufReader::new(process.stdout.take().unwrap());
        Some(Numpy { process, requests, responses })
    }

    /// Sends a request with its `elements`. Returns the response and the elements of its arrays.
    fn request(&mut self, request: &Request<'_>, elements: &[u8]) -> Result<(Response, Bytes), String> {
        let mut request = json!(request);
        request["nbytes"] = json!(elements.len());
        writeln!(self.requests, "{request}").unwrap();
        self.requests.write_all(elements).unwrap();
        self.requests.flush().unwrap();
        let mut line = String::new();
        self.responses.read_line(&mut line).unwrap();
        let response: Response = serde_json::from_str(&line).unwrap();
        let mut elements = vec![0; response.nbytes];
        self.responses.read_exact(&mut elements).unwrap();
        match response.error {
            Some(error) => Err(error),
            None => Ok((response, elements.into())),
        }
    }

    /// NumPy's result for an expression with one input, and the tolerance for ours.
    fn evaluate(&mut self, expression: &Expression, input: &Chunk) -> Result<(Chunk, Tolerance), String> {
        let mut elements = Vec::new();
        let inputs = vec![StoredArray::add(input, &mut elements)];
        let (response, elements) = self.request(&Request::Evaluate { expression, inputs }, &elements)?;
        // An intermediate operation may return either signed zero.
        let tolerance = response.near.map_or(Tolerance::Ulps(0.0), |near| near.tolerance(&elements));
        Ok((response.array.unwrap().chunk(&elements), tolerance))
    }

    /// The array in a file.
    fn load(&mut self, path: &str) -> Chunk {
        let (response, elements) = self.request(&Request::Load { path }, &[]).unwrap();
        response.array.unwrap().chunk(&elements)
    }

    fn save(&mut self, array: &Chunk, path: &str, layout: &str) {
        let mut elements = Vec::new();
        let array = StoredArray::add(array, &mut elements);
        self.request(&Request::Save { array, path, layout }, &elements).unwrap();
    }
}

impl Drop for Numpy {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Small numbers, a third of them 0. Inexact dtypes include NaN and infinities.
fn numbers(dtype: DType, shape: &[usize], context: &Context<'_>) -> Chunk {
    let number = || match context.below(48) {
        0 if dtype.is_inexact() => f64::NAN,
        1 if dtype.is_inexact() => f64::INFINITY,
        other if other % 3 == 0 => 0.0,
        _ => context.below(73) as f64 / 4.0 - 9.0,
    };
    let count = shape.iter().product::<usize>();
    let chunk = with_element!(dtype, T => {
        Chunk::new::<T>(shape, (0..count).map(|_| <T as Element>::to_stored(Element::cast::<T>(number()))).collect())
    });
    chunk.unwrap()
}

#[test]
fn random_expressions_match_numpy() {
    let Some(numpy) = Numpy::start().map(RefCell::new) else { return };
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let cluster = runtime.block_on(Cluster::local(2)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let plans = (select(DType::ALL.to_vec()), vec(0..7_usize, 0..4), vec(any::<[u16; 3]>(), 1..7), any::<u64>());
    let config = Config { cases: EXPRESSIONS, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&plans, |(dtype, shape, steps, seed)| {
        let context = Context::new(&cluster, directory.path(), seed);
        let input = numbers(dtype, &shape, &context);
        let computed = runtime.block_on(async {
            let inputs = [context.array_from(&input).await?];
            let expression = random_expression(&steps, &inputs, &context).await;
            let result = expression.evaluate(&context, &inputs).await?.compute_chunk().await;
            Ok::<_, ArrayError>((expression, result))
        });
        let (expression, result) = computed.map_err(|error| TestCaseError::fail(error.to_string()))?;
        let problem = match result {
            // NumPy's sums of integers wrap around.
            Err(error) if error.to_string().contains("does not fit into 64 bits") => None,
            Err(error) => Some(error.to_string()),
            Ok(found) => match numpy.borrow_mut().evaluate(&expression, &input) {
                Ok((expected, tolerance)) => difference(&found, &expected, &tolerance),
                Err(error) => Some(format!("NumPy failed: {error}")),
            },
        };
        problem.map_or(Ok(()), |problem| Err(TestCaseError::fail(format!("{}: {problem}", json!(expression)))))
    });
    outcome.unwrap();
}

/// The shapes of arrays in files.
const SHAPES: [&[usize]; 4] = [&[5, 7], &[], &[0, 3], &[4, 1, 6]];

#[tokio::test(flavor = "multi_thread")]
async fn npy_files_are_read_by_either_side() {
    let Some(mut numpy) = Numpy::start() else { return };
    let (cluster, directory) = (Cluster::local(2).await.unwrap(), tempfile::tempdir().unwrap());
    let context = Context::new(&cluster, directory.path(), seed());
    for (number, dtype) in DType::ALL.into_iter().enumerate() {
        let elements = numbers(dtype, SHAPES[number % SHAPES.len()], &context);
        let path = |layout: &str| directory.path().join(format!("{dtype}-{layout}.npy")).display().to_string();
        let ours = path("ours");
        context.array_from(&elements).await.unwrap().to_npy(&ours).await.unwrap();
        assert_eq!(difference(&numpy.load(&ours), &elements, &Tolerance::Same), None, "{ours}");
        for layout in ["rows", "columns"] {
            let theirs = path(layout);
            numpy.save(&elements, &theirs, layout);
            let read = AnyArray::from_npy(&cluster, &theirs).await.unwrap().compute_chunk().await.unwrap();
            assert_eq!(difference(&read, &elements, &Tolerance::Same), None, "{theirs}");
        }
    }
}

#[cfg(feature = "zarr")]
#[tokio::test(flavor = "multi_thread")]
async fn zarr_arrays_are_read_by_either_side() {
    use starling_arrays::files::{ZarrOptions, ZarrVersion};

    const LAYOUTS: [&str; 11] = [
        "2-plain",
        "3-plain",
        "2-uncompressed",
        "3-uncompressed",
        "2-gzip",
        "3-gzip",
        "2-blosc",
        "3-blosc",
        "2-columns",
        "3-columns",
        "3-sharded",
    ];
    let Some(mut numpy) = Numpy::start() else { return };
    let (cluster, directory) = (Cluster::local(2).await.unwrap(), tempfile::tempdir().unwrap());
    let context = Context::new(&cluster, directory.path(), seed());
    for (number, dtype) in DType::ALL.into_iter().enumerate() {
        let elements = numbers(dtype, SHAPES[number % SHAPES.len()], &context);
        let path = |layout: &str| directory.path().join(format!("{dtype}-{layout}")).display().to_string();
        for version in [ZarrVersion::V2, ZarrVersion::V3] {
            let ours = path(&format!("ours-{version:?}"));
            let options = ZarrOptions { version, ..ZarrOptions::default() };
            context.array_from(&elements).await.unwrap().to_zarr(&ours, options).await.unwrap();
            assert_eq!(difference(&numpy.load(&ours), &elements, &Tolerance::Same), None, "{ours}");
        }
        // Three for each type, so that each layout is read with several types. An array without axes has no shards.
        let layouts = LAYOUTS.iter().cycle().skip(3 * number).take(3);
        for layout in layouts.filter(|layout| !elements.shape().is_empty() || !layout.ends_with("sharded")) {
            let theirs = path(layout);
            numpy.save(&elements, &theirs, layout);
            let read = AnyArray::from_zarr(&cluster, &theirs).await.unwrap().compute_chunk().await.unwrap();
            assert_eq!(difference(&read, &elements, &Tolerance::Same), None, "{theirs}");
        }
    }
}
