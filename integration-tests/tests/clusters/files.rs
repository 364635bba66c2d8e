//! Files without a shared filesystem: each worker process has its own directory mounted at the same path.
//!
//! The directories are mounted in namespaces, which needs root. Without it the tests are skipped.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::Int64Type;
use datafusion::prelude::{SessionConfig, SessionContext};
use starling::bag::WriteOptions;
use starling::frame::files::{MeshFiles, runtime_env};
use starling::frame::{FrameExt, TableSource};
use starling::inspect::NodeId;
use starling::{Bag, Cluster};
use starling_integration_tests::processes::{ChildProcess, ProcessCluster};
use tempfile::TempDir;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");
const NAMES: [&str; 3] = ["one", "two", "three"];

/// Three workers with separate directories under one path. The client has another directory there.
struct SeparateDisks {
    directory: TempDir,
    processes: ProcessCluster,
}

impl SeparateDisks {
    /// Starts the workers. Returns `None` and records a skip where nothing can be mounted.
    fn start() -> Option<SeparateDisks> {
        SeparateDisks::start_on(NAMES)
    }

    /// Each worker gets the directory of the worker that is named at its index.
    fn start_on(disks: [&str; 3]) -> Option<SeparateDisks> {
        let probe = Command::new("unshare").args(["-m", "true"]).output();
        if !probe.is_ok_and(|output| output.status.success()) {
            starling_testing::skip("mounts", "directories cannot be mounted here, which takes root and util-linux");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let mut processes = ProcessCluster::start(NODE, 0).unwrap();
        fs::create_dir(directory.path().join("data")).unwrap();
        for (name, disk) in NAMES.into_iter().zip(disks) {
            fs::create_dir(directory.path().join(name)).unwrap();
            let mut command = Command::new("unshare");
            command.args(["-m", "sh", "-c", "mount --bind \"$1\" \"$2\" && shift 2 && exec \"$@\"", "sh"]);
            command.arg(directory.path().join(disk)).arg(directory.path().join("data")).arg(NODE);
            command.args([
                "--join",
                &processes.addr,
                "--listen",
                "/ip4/127.0.0.1/tcp/0",
                "--threads",
                "1",
                "--no-data-dir",
            ]);
            command.args(["--name", name, "--secret-file"]).arg(processes.secret_file());
            // In a process group of its own the worker receives no signals that a test sends to its group.
            let worker = ChildProcess::start(command.process_group(0)).unwrap();
            worker.wait_for_line(|line| line.contains("is ready").then_some(())).unwrap();
            processes.workers.push(worker);
        }
        Some(SeparateDisks { directory, processes })
    }

    /// The common path of a file.
    fn path(&self, name: &str) -> String {
        self.directory.path().join("data").join(name).to_str().unwrap().to_owned()
    }

    /// The real path of a worker's file.
    fn worker_path(&self, worker: &str, name: &str) -> PathBuf {
        self.directory.path().join(worker).join(name)
    }

    fn write(&self, workers: &[&str], name: &str, bytes: &[u8]) {
        for worker in workers {
            fs::write(self.worker_path(worker, name), bytes).unwrap();
        }
    }

    /// Runs a command of `node` with this working directory.
    fn node(&self, directory: &Path, args: &[&str]) -> Output {
        let mut command = Command::new(NODE);
        command.args(args).args(["--join", &self.processes.addr, "--secret-file"]).arg(self.processes.secret_file());
        command.current_dir(directory).output().unwrap()
    }

    /// The standard output of a command, which must succeed.
    fn stdout_of(&self, directory: &Path, args: &[&str]) -> String {
        let output = self.node(directory, args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The error of a command, which must fail.
    fn error(&self, directory: &Path, args: &[&str]) -> String {
        let output = self.node(directory, args);
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{args:?}: {text}");
        text.lines().rfind(|line| line.starts_with("error: ")).unwrap().to_owned()
    }
}

fn session(cluster: &Cluster) -> (MeshFiles, SessionContext) {
    let files = MeshFiles::new(cluster);
    let runtime = runtime_env(files.registry()).build_arc().unwrap();
    (files, SessionContext::new_with_config_rt(SessionConfig::new(), runtime))
}

fn worker_id(cluster: &Cluster, name: &str) -> NodeId {
    cluster.worker_infos().into_iter().find(|info| info.name == name).unwrap().node
}

/// The integers of a table's column `n`, sorted.
async fn column(context: &SessionContext, path: &str) -> Result<Vec<i64>, String> {
    let path = path.to_owned();
    let frame = match path.rsplit('.').next() {
        Some("parquet") => context.read_parquet(path, Default::default()).await,
        _ => context.read_csv(path, Default::default()).await,
    };
    let batches = frame.map_err(|error| error.to_string())?.collect().await.map_err(|error| error.to_string())?;
    let mut values: Vec<i64> = Vec::new();
    for batch in &batches {
        values.extend(batch.column_by_name("n").unwrap().as_primitive::<Int64Type>().values());
    }
    values.sort_unstable();
    Ok(values)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_plans_with_files_that_only_some_workers_have() {
    let Some(disks) = SeparateDisks::start() else { return };
    let cluster = disks.processes.connect().await.unwrap();
    let (files, context) = session(&cluster);
    let rows = 200_000_i64;
    let writer = SessionContext::new();
    for (worker, format) in [("one", "csv"), ("two", "parquet")] {
        let path = disks.worker_path(worker, &format!("t.{format}"));
        let copy = format!("COPY (SELECT value AS n FROM generate_series(1, {rows})) TO '{}'", path.display());
        writer.sql(&copy).await.unwrap().collect().await.unwrap();
    }
    for (worker, format) in [("one", "csv"), ("two", "parquet")] {
        let path = disks.path(&format!("t.{format}"));
        assert!(!Path::new(&path).exists());
        assert_eq!(column(&context, &path).await.unwrap(), (1..=rows).collect::<Vec<_>>());
        assert_eq!(files.placement(&path), Some(vec![worker_id(&cluster, worker)]));
    }
    disks.write(&NAMES, "all.csv", b"n\n7\n");
    assert_eq!(column(&context, &disks.path("all.csv")).await.unwrap(), [7]);
    assert_eq!(files.placement(&disks.path("all.csv")), None);

    files.require_everywhere(true);
    assert_eq!(column(&context, &disks.path("all.csv")).await.unwrap(), [7]);
    let error = column(&context, &disks.path("t.csv")).await.unwrap_err();
    let is_named = ["two", "three"].map(|name| error.contains(name));
    assert!(error.contains("is not on every node") && is_named == [true; 2], "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_copies_and_missing_files_are_reported() {
    let Some(disks) = SeparateDisks::start() else { return };
    let cluster = disks.processes.connect().await.unwrap();
    let (_, context) = session(&cluster);
    disks.write(&["one", "three"], "x.csv", b"n\n1\n");
    disks.write(&["two"], "x.csv", b"n\n1\n2\n");
    let error = column(&context, &disks.path("x.csv")).await.unwrap_err();
    assert!(error.contains("x.csv is not the same file on all nodes"), "{error}");
    assert!(error.contains("4 bytes on ") && error.contains("6 bytes on two"), "{error}");

    // Workers cannot read a file that only the client has.
    fs::write(disks.path("mine.csv"), "n\n1\n").unwrap();
    let error = column(&context, &disks.path("mine.csv")).await.unwrap_err();
    assert!(error.contains("no worker has") && error.contains("node put"), "{error}");
    assert!(NAMES.iter().all(|name| error.contains(name)), "{error}");
    fs::create_dir(disks.path("mine")).unwrap();
    fs::write(disks.path("mine/a.csv"), "n\n1\n").unwrap();
    for location in ["mine.csv", "mine"] {
        let location = disks.path(location);
        let error = cluster.frames().register("mine", TableSource::new(&location)).await.unwrap_err().to_string();
        let expected = format!("{location} is on this machine, but the workers, which read it, do not have it");
        assert!(error.starts_with(&expected) && error.contains("node put"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_prefers_local_files_and_falls_back_to_remaining_workers() {
    let Some(mut disks) = SeparateDisks::start() else { return };
    let cluster = disks.processes.connect().await.unwrap();
    let (_, context) = session(&cluster);
    disks.write(&["one", "two"], "x.csv", b"n\n1\n");
    // The client's copy has the same size and mtime but different content, which shows that it was read.
    fs::write(disks.path("x.csv"), "n\n2\n").unwrap();
    let time = fs::metadata(disks.worker_path("one", "x.csv")).unwrap().modified().unwrap();
    let set_time = |path: &Path| File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
    set_time(Path::new(&disks.path("x.csv")));
    assert_eq!(column(&context, &disks.path("x.csv")).await.unwrap(), [2]);
    fs::write(disks.path("x.csv"), "n\n33\n").unwrap();
    assert_eq!(column(&context, &disks.path("x.csv")).await.unwrap(), [1]);

    // Both workers have the file during planning, and one during execution.
    fs::remove_file(disks.path("x.csv")).unwrap();
    let frame = context.read_csv(disks.path("x.csv"), Default::default()).await.unwrap();
    let plan = frame.create_physical_plan().await.unwrap();
    disks.processes.workers[0].kill().unwrap();
    let batches = datafusion::physical_plan::collect(Arc::clone(&plan), context.task_ctx()).await.unwrap();
    assert_eq!(batches.iter().map(|batch| batch.num_rows()).sum::<usize>(), 1);

    // A changed file is refused.
    disks.write(&["two"], "x.csv", b"n\n1\n2\n");
    let plan = plan.reset_state().unwrap();
    let error = datafusion::physical_plan::collect(plan, context.task_ctx()).await.unwrap_err().to_string();
    assert!(error.contains("x.csv has changed on two"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_put_listed_and_fetched() {
    let Some(disks) = SeparateDisks::start() else { return };
    let local_dir = tempfile::tempdir().unwrap();
    // The file takes several messages, the last of them not full.
    let bytes: Vec<u8> = (0..10_000_000_u32).map(|number| (number / 7) as u8).collect();
    let local = local_dir.path().join("posts.csv");
    fs::write(&local, &bytes).unwrap();
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_234_567_890);
    File::options().write(true).open(&local).unwrap().set_modified(time).unwrap();
    let remote_path = disks.path("posts.csv");
    let put = |args: &[&str]| {
        disks.stdout_of(local_dir.path(), &[&["put", "posts.csv", "--as", &remote_path], args].concat())
    };

    let text = put(&["--to", "one"]);
    assert_eq!(text, format!("{remote_path} (10000000 bytes): copied to one\n"));
    let text = put(&["--to", "2"]);
    assert!(text.contains("copied to three; already present on one"), "{text}");
    assert!(!disks.worker_path("two", "posts.csv").exists());
    let listed = disks.stdout_of(local_dir.path(), &["data", &disks.path("*.csv")]);
    assert!(listed.contains(&format!("{remote_path}        10000000  on all but two\n")), "{listed}");
    assert!(listed.ends_with("1 files on 3 nodes\n"), "{listed}");
    put(&["--to", "all"]);
    for worker in NAMES {
        assert_eq!(fs::read(disks.worker_path(worker, "posts.csv")).unwrap(), bytes);
        assert_eq!(fs::metadata(disks.worker_path(worker, "posts.csv")).unwrap().modified().unwrap(), time);
        assert_eq!(fs::read_dir(disks.directory.path().join(worker)).unwrap().count(), 1);
    }

    // Worker two has another file of the same size under this path.
    fs::write(disks.worker_path("two", "posts.csv"), vec![1; bytes.len()]).unwrap();
    let error = disks.error(local_dir.path(), &["put", "posts.csv", "--as", &remote_path, "--to", "all"]);
    assert!(error.contains("two has another") && error.contains("--force"), "{error}");
    fs::write(disks.worker_path("two", "posts.csv"), "other").unwrap();
    let error = disks.error(local_dir.path(), &["get", &remote_path]);
    assert!(error.contains("5 bytes on two"), "{error}");
    assert!(
        disks
            .stdout_of(local_dir.path(), &["data", &remote_path])
            .contains("?  differs: 5 bytes on two, 10000000 bytes on ")
    );

    let download_dir = tempfile::tempdir().unwrap();
    disks.stdout_of(download_dir.path(), &["get", &format!("one:{remote_path}")]);
    assert_eq!(fs::read(download_dir.path().join("posts.csv")).unwrap(), bytes);
    assert_eq!(fs::metadata(download_dir.path().join("posts.csv")).unwrap().modified().unwrap(), time);
    let error = disks.error(download_dir.path(), &["get", &format!("two:{remote_path}"), "."]);
    assert!(error.contains("this machine has another") && error.contains("--force"), "{error}");
    disks.stdout_of(download_dir.path(), &["get", &format!("two:{remote_path}"), "posts.csv", "--force"]);
    assert_eq!(fs::read(download_dir.path().join("posts.csv")).unwrap(), b"other");
    assert_eq!(fs::read_dir(download_dir.path()).unwrap().count(), 1);

    let text = put(&["--to", "all", "--force"]);
    assert!(text.contains("copied to two; already present on "), "{text}");
    assert_eq!(fs::read(disks.worker_path("two", "posts.csv")).unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_puts_and_fetches_are_reported_and_leave_no_files() {
    let Some(disks) = SeparateDisks::start() else { return };
    let local_dir = tempfile::tempdir().unwrap();
    fs::write(local_dir.path().join("x"), "text").unwrap();
    fs::write(local_dir.path().join("empty"), "").unwrap();
    let deep = disks.path("deep/er/x");
    let error = disks.error(local_dir.path(), &["put", "x", "--to", "all", "--as", &deep]);
    assert!(error.contains("has no directory") && error.contains("--make-directories"), "{error}");
    assert!(!disks.worker_path("one", "deep").exists());
    disks.stdout_of(local_dir.path(), &["put", "x", "--to", "all", "--as", &deep, "--make-directories"]);
    assert_eq!(fs::read(disks.worker_path("three", "deep/er/x")).unwrap(), b"text");
    let empty = disks.path("empty");
    disks.stdout_of(local_dir.path(), &["put", "empty", "--to", "1", "--as", &empty]);
    disks.stdout_of(local_dir.path(), &["get", &empty, "again"]);
    assert_eq!(fs::read(local_dir.path().join("again")).unwrap(), b"");
    // A directory is listed with everything below it.
    let listed = disks.stdout_of(local_dir.path(), &["data", &disks.path("")]);
    assert!(listed.contains(&format!("{deep}               4  on all\n")), "{listed}");

    for (args, expected) in [
        (&["put", "x", "--to", "4", "--as", &empty][..], "only 3 workers for 4 copies"),
        (&["put", "x", "--to", "four", "--as", &empty], "no worker four: the cluster has "),
        (&["put", "x", "--to", "all", "--as", "relative"], "relative is not an absolute path"),
        (&["put", "none", "--to", "all"], "none: No such file"),
        (&["put", ".", "--to", "all"], "is a directory"),
        (&["put", "x", "--to", "all", "--as", &disks.path("deep")], "is a directory"),
        (&["get", &disks.path("none")], "no worker has"),
        (&["get", &disks.path("deep")], "is a directory"),
        (&["get", &format!("four:{deep}")], "no worker four"),
        (&["get", &deep, "none/x"], "this machine has no directory"),
        (&["data", &disks.path("none*")], "no worker has"),
        (&["data", "a**b"], "is not a valid pattern"),
    ] {
        let error = disks.error(local_dir.path(), args);
        assert!(error.contains(expected), "{args:?}: {error}");
    }
}

/// The integers in the first row of a query's result.
async fn first_row(cluster: &Cluster, query: &str) -> Result<Vec<i64>, String> {
    let frame = cluster.frames().sql(query).await.map_err(|error| error.to_string())?;
    let batches = frame.collect().await.map_err(|error| error.to_string())?;
    let batch = batches.iter().find(|batch| batch.num_rows() > 0).unwrap();
    Ok(batch.columns().iter().map(|column| column.as_primitive::<Int64Type>().value(0)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_run_where_the_files_are() {
    let Some(disks) = SeparateDisks::start() else { return };
    let cluster = disks.processes.connect().await.unwrap();
    let writer = SessionContext::new();
    // Both tables have a different file on every worker. One table also has a file that all workers have.
    for format in ["csv", "parquet"] {
        for (number, worker) in NAMES.iter().enumerate() {
            fs::create_dir_all(disks.worker_path(worker, format)).unwrap();
            let (from, to) = (number * 1000 + 1, number * 1000 + 1000);
            let path = disks.worker_path(worker, &format!("{format}/{worker}.{format}"));
            let copy = format!("COPY (SELECT value AS n FROM generate_series({from}, {to})) TO '{}'", path.display());
            writer.sql(&copy).await.unwrap().collect().await.unwrap();
            if format == "csv" {
                disks.write(&[worker], "csv/all.csv", b"n\n10000\n");
            }
        }
        let source = TableSource::new(disks.path(&format!("{format}/")));
        cluster.frames().register(format, source).await.unwrap();
    }
    assert_eq!(first_row(&cluster, "SELECT count(*), sum(n) FROM parquet").await.unwrap(), [3000, 4_501_500]);
    assert_eq!(first_row(&cluster, "SELECT count(*), sum(n) FROM csv").await.unwrap(), [3001, 4_511_500]);
    let joined = "SELECT count(*), sum(csv.n) FROM csv JOIN parquet ON csv.n = parquet.n";
    assert_eq!(first_row(&cluster, joined).await.unwrap(), [3000, 4_501_500]);
    let limited = "SELECT count(*) FROM (SELECT n FROM parquet LIMIT 7)";
    assert_eq!(first_row(&cluster, limited).await.unwrap(), [7]);
    let sorted = "SELECT n FROM csv ORDER BY n DESC LIMIT 1";
    assert_eq!(first_row(&cluster, sorted).await.unwrap(), [10_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_with_different_mtimes_form_one_table_and_a_modified_file_is_reported() {
    let Some(disks) = SeparateDisks::start() else { return };
    let cluster = disks.processes.connect().await.unwrap();
    let text: String = std::iter::once("n\n".to_owned()).chain((0..50_000).map(|n| format!("{n}\n"))).collect();
    let json: String = (0..50_000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    for (age, worker) in NAMES.iter().enumerate() {
        for (name, text) in [("t.csv", &text), ("t.json", &json)] {
            disks.write(&[worker], name, text.as_bytes());
            let time = std::time::SystemTime::now() - std::time::Duration::from_millis(100_500 * age as u64);
            File::options().write(true).open(disks.worker_path(worker, name)).unwrap().set_modified(time).unwrap();
        }
    }
    for (name, file) in [("c", "t.csv"), ("j", "t.json")] {
        cluster.frames().register(name, TableSource::new(disks.path(file))).await.unwrap();
        let query = format!("SELECT count(*), sum(n) FROM {name}");
        assert_eq!(first_row(&cluster, &query).await.unwrap(), [50_000, 1_249_975_000]);
        // The plan is older than the change.
        let frame = cluster.frames().sql(&query).await.unwrap();
        let plan = frame.create_physical_plan().await.unwrap();
        for worker in NAMES {
            let mut bytes = fs::read(disks.worker_path(worker, file)).unwrap();
            let last = bytes.len() - 3;
            bytes[last] = b'0';
            // The size stays the same, and the mtime is later.
            fs::write(disks.worker_path(worker, file), bytes).unwrap();
            let time = std::time::SystemTime::now() + std::time::Duration::from_millis(5_500);
            File::options().write(true).open(disks.worker_path(worker, file)).unwrap().set_modified(time).unwrap();
        }
        let context = cluster.frames().context().task_ctx();
        let error = datafusion::physical_plan::collect(plan, context).await.unwrap_err().to_string();
        assert!(error.contains(file) && error.contains("changed"), "{error}");
        assert!(NAMES.iter().any(|name| error.contains(name)) || error.contains("on node "), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bag_removes_the_old_copies_of_its_files_only_from_other_disks() {
    for layout in [NAMES, ["one", "one", "three"]] {
        let Some(disks) = SeparateDisks::start_on(layout) else { return };
        let cluster = disks.processes.connect().await.unwrap();
        for number in 0..32 {
            disks.write(&layout, &format!("{number:05}.txt"), b"old\n");
        }
        let lines: Vec<String> = (0..30).map(|number| format!("{number:02}\n")).collect();
        let items = lines.iter().map(|line| line.trim_end().to_owned()).collect();
        let bag = Bag::from_sequence(&cluster, items, lines.len()).unwrap();
        bag.replace_files().to_text_files(&disks.path(""), WriteOptions::default()).await.unwrap();
        let files = NAMES.iter().flat_map(|name| fs::read_dir(disks.worker_path(name, "")).unwrap());
        let mut found: Vec<String> = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        found.sort_unstable();
        assert_eq!(found, lines, "{layout:?}");
    }
}
