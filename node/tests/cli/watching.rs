//! Inspection commands (`config`, `doctor`, `top`) and the dashboard of a node.

use super::*;

/// Starts a leader with three task threads. Returns it and its address.
fn cluster(home: &Path, options: &[&str]) -> (NodeProcess, String) {
    let args = [&["--listen", LOOPBACK, "--name", "alpha", "--threads", "3"], options].concat();
    let running = NodeProcess::start(node(home, &args));
    let addr = running.wait_for_line("listening on ").replace("listening on ", "");
    run_for_stdout(home, &["status", "--wait", "1", "--join", &addr]);
    (running, addr)
}

#[test]
fn config_shows_the_source_of_each_value_and_hides_the_secret() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("node.toml");
    std::fs::write(&file, "threads = 2\nspill-limit = '200GB'\n").unwrap();
    let secret = "x".repeat(40);
    let mut command = node(home.path(), &["config", "--config", file.to_str().unwrap(), "--threads", "4"]);
    let output = command.env("STARLING_SECRET", &secret).stdout(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let row = |option: &str| {
        let mut rows = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        rows.find(|words| words.first() == Some(&option)).unwrap_or_else(|| panic!("no {option} in:\n{text}"))
    };
    assert_eq!(row("threads"), ["threads", "command", "line", "4"]);
    assert_eq!(row("spill-limit"), ["spill-limit", file.to_str().unwrap(), "200GB"]);
    assert!(row("secret").ends_with(&["(not", "shown)"]) && !text.contains(&secret), "{text}");
}

#[test]
fn doctor_checks_the_workers_of_a_cluster() {
    let home = tempfile::tempdir().unwrap();
    let (_running, addr) = cluster(home.path(), &[]);
    // The exit code also depends on the disk and the limits of this machine.
    let output = node(home.path(), &["doctor", "--join", &addr]).stdout(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().any(|line| line.starts_with("ok") && line.ends_with("1 of 1 were asked")), "{text}");
}

#[test]
fn doctor_fails_for_the_secret_of_another_cluster() {
    let (home, other_home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (_running, addr) = cluster(home.path(), &[]);
    let mut command = node(other_home.path(), &["doctor", "--join", &addr]);
    let output = command.env("STARLING_SECRET", "x".repeat(40)).stdout(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().any(|line| line.starts_with("WRONG") && line.contains("secret")), "{text}");
    assert_eq!(output.status.code(), Some(1));
}

#[cfg(feature = "dashboard")]
#[test]
fn top_prints_plain_lines_without_a_terminal() {
    let home = tempfile::tempdir().unwrap();
    let (_running, addr) = cluster(home.path(), &["--no-dashboard"]);
    let mut top = node(home.path(), &["top", "--join", &addr]).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(top.stdout.take().unwrap()).lines().map_while(Result::ok);
    let line = NodeProcess::from_output(top, lines).wait_for_line("busy 0/3");
    assert!(line.starts_with("alpha leads, workers 1, ") && !line.contains('\x1b'), "{line:?}");
}

#[cfg(feature = "dashboard")]
mod dashboard {
    use std::io::Write;
    use std::net::TcpStream;

    use super::*;

    fn port_of(running: &NodeProcess) -> String {
        running.wait_for_line("the dashboard is at ").rsplit(':').next().unwrap().to_owned()
    }

    /// The full HTTP response to a request with these extra headers.
    fn get(port: &str, path: &str, headers: &str) -> String {
        let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    #[test]
    fn the_link_contains_the_required_token() {
        let home = tempfile::tempdir().unwrap();
        let (running, addr) = cluster(home.path(), &["--dashboard-address", "127.0.0.1:0"]);
        let port = port_of(&running);
        let link = run_for_stdout(home.path(), &["dashboard", "--port", &port, "--join", &addr]);
        let token = link.trim().strip_prefix(&format!("http://localhost:{port}/#token=")).unwrap();
        let secret = std::fs::read_to_string(home.path().join(".config/starling/secret")).unwrap();
        assert!(!link.contains(secret.trim()));
        let metrics = |headers: &str| get(&port, "/metrics", headers);
        assert!(metrics("").starts_with("HTTP/1.1 401"));
        assert!(metrics(&format!("Authorization: Bearer {token}\r\n")).contains("\nstarling_leader 1\n"));
    }

    #[test]
    fn a_port_conflict_is_logged_and_the_dashboard_shows_the_log() {
        let home = tempfile::tempdir().unwrap();
        let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
        let requested = occupied.local_addr().unwrap();
        let (running, addr) = cluster(home.path(), &["--dashboard-address", &requested.to_string()]);
        running.wait_for_line("the dashboard's port is in use");
        let port = port_of(&running);
        let link = run_for_stdout(home.path(), &["dashboard", "--join", &addr]);
        let (_, token) = link.trim().split_once("#token=").unwrap();
        let logs = get(&port, "/api/v1/logs", &format!("Authorization: Bearer {token}\r\n"));
        assert!(logs.contains(&format!("listens on another (wanted: {}, port: {port})", requested.port())), "{logs}");
    }
}
