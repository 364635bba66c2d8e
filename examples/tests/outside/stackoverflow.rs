//! End-to-end tests of the `stackoverflow` example: its output, and errors for invalid input.

use std::path::Path;
use std::process::{Command, Output};

use starling::bag::{Bag, WriteOptions};
use starling::{Cluster, MeshOptions, Node, NodeConfig, NodeRole};

use crate::example;

fn run(home: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(example("stackoverflow"));
    command.args(args).env("HOME", home).env_remove("XDG_CACHE_HOME").env_remove("XDG_CONFIG_HOME");
    command.env_remove("STARLING_SECRET").output().unwrap()
}

/// The command must fail with this exit code and with one error line that contains all of `parts`.
fn assert_fails(home: &Path, args: &[&str], code: i32, parts: &[&str]) {
    let output = run(home, args);
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    let error = text.lines().find(|line| line.starts_with("error: ")).unwrap_or_else(|| panic!("{args:?}: {text}"));
    for part in parts {
        assert!(error.contains(part), "{args:?}: {error}");
    }
    assert!(output.stdout.is_empty(), "{args:?} printed something although it failed");
}

#[test]
fn the_default_input_is_generated_once_and_reported_as_json() {
    let home = tempfile::tempdir().unwrap();
    for logged in ["made Stack Overflow-like posts", "made before"] {
        let output = run(home.path(), &["--size", "2M", "--output", "json"]);
        assert!(String::from_utf8_lossy(&output.stderr).contains(logged));
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(report["records"].as_u64().unwrap() > 1000);
        assert!(report["mean_hours_to_accepted_answer"].as_f64().unwrap() > 0.0);
    }
}

#[test]
fn all_tables_are_printed() {
    let home = tempfile::tempdir().unwrap();
    let output = run(home.path(), &["--size", "1M"]);
    let text = String::from_utf8_lossy(&output.stdout);
    for heading in ["posts by type", "top tags", "questions a month", "top answerers", "time to accepted answer"] {
        assert!(text.contains(&format!("\n{heading}  (")), "no {heading} in:\n{text}");
    }
}

#[test]
fn invalid_input_prints_one_line_with_the_cause_and_a_hint() {
    let home = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = home.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let header = "Id,PostTypeId,AcceptedAnswerId,ParentId,CreationDate,Score,ViewCount,Body,OwnerUserId,Title,Tags,\
                  AnswerCount,CommentCount,FavoriteCount\n";
    let open = file("open.csv", &format!("{header}1,1,,,2014-03-13T20:32:04.033,3,5,\"never closed\n"));
    let short = file("short.csv", &format!("{header}1,1,,\n"));
    let other = file("other.csv", "a,b\n1,2\n");
    let empty = file("empty.csv", "");
    for (input, parts) in [
        ("/nonexistent.csv", &["/nonexistent.csv"][..]),
        (&*open, &["open.csv", "quote"]),
        (&*short, &["short.csv", "line 2"]),
        (&*other, &["other.csv", "column"]),
        (&*empty, &["empty.csv"]),
    ] {
        assert_fails(home.path(), &["--input", input], 1, parts);
    }
}

/// A post's fields, in the order of [`COLUMNS`].
type Fields = [String; 9];

const COLUMNS: [&str; 9] =
    ["Id", "PostTypeId", "AcceptedAnswerId", "ParentId", "CreationDate", "Score", "Body", "OwnerUserId", "Tags"];

/// The column names, followed by questions, each with an answer. Every third answer is accepted.
fn posts() -> Vec<Fields> {
    let mut posts = vec![COLUMNS.map(str::to_owned)];
    for number in 1..=60 {
        let (question, answer) = ((2 * number).to_string(), (2 * number + 1).to_string());
        let accepted = if number % 3 == 0 { answer.clone() } else { String::new() };
        let answerer = if number % 7 == 0 { String::new() } else { (500 + number % 7).to_string() };
        let day = format!("2024-{:02}-05", 1 + number % 12);
        posts.push([
            question.clone(),
            "1".to_owned(),
            accepted,
            String::new(),
            format!("{day}T10:00:00.000"),
            (number % 5).to_string(),
            format!("<p>How, \"{number}\"?\n& why é</p>"),
            "7".to_owned(),
            format!("<sql><tag-{}>", number % 4),
        ]);
        posts.push([
            answer,
            "2".to_owned(),
            String::new(),
            question,
            format!("{day}T12:30:00.000"),
            "-1".to_owned(),
            "<p>So.</p>".to_owned(),
            answerer,
            String::new(),
        ]);
    }
    posts
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

/// A field in the format of the dump's CSV.
fn clean(text: &str) -> String {
    if text.contains(['"', ',', '\n']) { quoted(text) } else { text.to_owned() }
}

/// Builds a CSV file. `write` formats a field, given its column name and its value.
fn csv(posts: &[Fields], line_end: &str, write: fn(&str, &str) -> String) -> String {
    let mut file = String::new();
    for post in posts {
        let fields: Vec<String> = COLUMNS.iter().zip(post).map(|(column, text)| write(column, text)).collect();
        file += &fields.join(",");
        file += line_end;
    }
    file
}

/// The CSV that the Data Explorer saves.
fn data_explorer_csv(posts: &[Fields]) -> String {
    csv(posts, "\r\n", |column, text| match column {
        "CreationDate" => quoted(&text.replace('T', " ").replace(".000", "")),
        _ => quoted(text),
    })
}

/// The CSV that pandas saves after it has read the dump's.
fn from_pandas(posts: &[Fields]) -> String {
    csv(posts, "\n", |column, text| match column {
        "AcceptedAnswerId" | "ParentId" | "OwnerUserId" if text.parse::<i64>().is_ok() => format!("{text}.0"),
        _ => clean(text),
    })
}

/// The `Posts.xml` of a dump.
fn dump_xml(posts: &[Fields]) -> String {
    let mut file = "\u{feff}<?xml version=\"1.0\" encoding=\"utf-8\"?>\r\n<posts>\r\n".to_owned();
    for post in posts.iter().skip(1) {
        file += "  <row";
        for (column, text) in COLUMNS.iter().zip(post).filter(|(_, text)| !text.is_empty()) {
            let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            let text = text.replace('"', "&quot;").replace('\n', "&#xA;");
            file += &format!(" {column}=\"{text}\"");
        }
        file += " />\r\n";
    }
    file + "</posts>\r\n"
}

/// Writes `text` to a gzip file, named by replacing the `*` in `pattern`. Returns the file's path.
fn write_gzip(pattern: &Path, text: String) -> String {
    let pattern = pattern.to_str().unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let cluster = Cluster::local(1).await.unwrap();
        let bag = Bag::from_sequence(&cluster, vec![text], 1).unwrap();
        let files = bag.to_text_files(pattern, WriteOptions::default()).await.unwrap();
        cluster.shutdown().await;
        files[0].path.clone()
    })
}

/// The report on the posts at `input`, without the fields that depend on the file's size and on the machine.
fn facts(home: &Path, input: &str, extra_args: &[&str]) -> serde_json::Value {
    let args = [&["--input", input, "--output", "json", "--block-size", "4K"][..], extra_args].concat();
    let output = run(home, &args);
    assert!(output.status.success(), "{input}: {}", String::from_utf8_lossy(&output.stderr));
    let mut report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let fields = report.as_object_mut().unwrap();
    assert!(fields.remove("timings").is_some() && fields.remove("input_bytes").is_some());
    report
}

#[test]
fn every_input_format_gives_the_same_report() {
    let home = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = home.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let posts = posts();
    let plain = csv(&posts, "\n", |_, text| clean(text));
    let expected = facts(home.path(), &write("clean.csv", &plain), &[]);
    assert_eq!(expected["records"], 120);
    assert_eq!(expected["questions_with_accepted_answer"], 20);
    assert_eq!(expected["mean_hours_to_accepted_answer"], 2.5);
    for input in [
        write("explored.csv", &data_explorer_csv(&posts)),
        write("pandas.csv", &from_pandas(&posts)),
        write("Posts.xml", &dump_xml(&posts)),
        write("posts-in-xml", &dump_xml(&posts)),
        write_gzip(&home.path().join("clean-*.csv.gz"), plain),
        write_gzip(&home.path().join("explored-*.csv.gz"), data_explorer_csv(&posts)),
        write_gzip(&home.path().join("pandas-*.csv.gz"), from_pandas(&posts)),
        write_gzip(&home.path().join("Posts-*.xml.gz"), dump_xml(&posts)),
    ] {
        assert_eq!(facts(home.path(), &input, &[]), expected, "{input}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joined_cluster_does_not_need_the_conversion_tasks() {
    let home = tempfile::tempdir().unwrap();
    let posts = posts();
    let (clean_csv, dump) = (home.path().join("clean.csv"), home.path().join("Posts.xml"));
    std::fs::write(&clean_csv, csv(&posts, "\n", |_, text| clean(text))).unwrap();
    std::fs::write(&dump, dump_xml(&posts)).unwrap();
    let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
    let node =
        Node::start_with(NodeConfig { listen, ..NodeConfig::new(NodeRole::Auto) }, MeshOptions::default().insecure())
            .await
            .unwrap();
    let addr = node.listen_addrs()[0].to_string();
    let joined = |input: &Path| facts(home.path(), input.to_str().unwrap(), &["--join", &addr, "--insecure"]);
    let (expected, actual) = tokio::task::block_in_place(|| (joined(&clean_csv), joined(&dump)));
    assert_eq!(actual, expected);
    node.shutdown().await;
}

#[test]
fn a_file_without_posts_is_rejected_with_its_columns() {
    let home = tempfile::tempdir().unwrap();
    let users =
        "<?xml version=\"1.0\"?>\n<users>\n  <row Id=\"1\" Reputation=\"5\" CreationDate=\"2024-01-05\" />\n</users>\n";
    let tags = "\"Id\",\"TagName\"\r\n\"1\",\"sql\"\r\n";
    for (name, text, parts) in [
        ("Users.xml", users, &["lacks columns of posts: PostTypeId;", "it has CreationDate, Id, Reputation;"][..]),
        ("tags.csv", tags, &["posts: PostTypeId, AcceptedAnswerId,", "it has Id, TagName;"][..]),
        ("page.xml", "<html>\nno rows\n</html>\n", &["line 2"][..]),
    ] {
        let path = home.path().join(name);
        std::fs::write(&path, text).unwrap();
        assert_fails(
            home.path(),
            &["--input", path.to_str().unwrap()],
            1,
            &[&[name, "give Posts.xml"][..], parts].concat(),
        );
    }
}

#[test]
fn a_malformed_post_is_reported_with_its_line() {
    let home = tempfile::tempdir().unwrap();
    let mut posts = posts();
    posts[3][7] = "12.5".to_owned();
    let path = home.path().join("Posts.xml");
    std::fs::write(&path, dump_xml(&posts)).unwrap();
    assert_fails(home.path(), &["--input", path.to_str().unwrap()], 1, &["Posts.xml, line 5", "12.5", "whole number"]);
}

#[test]
fn usage_errors_and_unreachable_addresses_are_distinguished() {
    let home = tempfile::tempdir().unwrap();
    assert_fails(home.path(), &["--block-size", "1"], 2, &["block-size"]);
    assert_fails(home.path(), &["--output", "yaml"], 2, &["yaml"]);
    let free_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let addr = format!("127.0.0.1:{free_port}");
    assert_fails(home.path(), &["--size", "1K", "--insecure", "--join", &addr], 1, &[&free_port.to_string()]);
    assert_fails(home.path(), &["--size", "1K", "--join", &addr], 1, &["no cluster secret", "scp"]);
}
