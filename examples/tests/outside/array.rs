//! End-to-end test of the `array` example: it must recover the trends in its synthetic record.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;
use std::process::Command;

use starling::prelude::{Array, Cluster};
use starling::{ClusterSecret, Node, NodeConfig, NodeRole};

use crate::example;

/// Runs the example in a directory, with a small record there, and returns its output.
fn run(directory: &Path, secret: &ClusterSecret, args: &[&str]) -> String {
    let mut command = Command::new(example("array"));
    command.current_dir(directory).env("STARLING_SECRET", secret.to_text());
    let output = command.args(["--size", "1", "--data", "record.zarr"]).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The mean of red minus blue for each row of an image.
fn redness(path: &Path) -> Vec<f64> {
    let mut reader = png::Decoder::new(BufReader::new(File::open(path).unwrap())).read_info().unwrap();
    let mut pixels = vec![0; reader.output_buffer_size().unwrap()];
    let frame = reader.next_frame(&mut pixels).unwrap();
    let sum = |row: &[u8]| row.chunks(3).map(|pixel| f64::from(pixel[0]) - f64::from(pixel[2])).sum::<f64>();
    pixels.chunks(frame.line_size).map(|row| sum(row) / f64::from(frame.width)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn trends_are_recovered_on_embedded_and_joined_clusters() {
    let (directory, secret) = (tempfile::tempdir().unwrap(), ClusterSecret::generate());
    let directory = directory.path();
    let text = tokio::task::block_in_place(|| run(directory, &secret, &[]));
    assert!(text.contains("made a record") && text.contains("\n2010 ["), "{text}");
    let rows = redness(&directory.join("anomalies.png"));
    assert!(rows[0] > 10.0 && rows[rows.len() - 1] < -3.0, "{rows:?}");
    let cluster = Cluster::local(1).await.unwrap();
    let record = Array::<f32>::from_zarr(&cluster, directory.join("record.zarr").to_str().unwrap()).await.unwrap();
    assert_eq!(record.shape().as_slice(), [480, 16, 32]);

    let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
    let config = NodeConfig { listen, secret: Some(secret.clone()), ..NodeConfig::new(NodeRole::Auto) };
    let node = Node::start(config).await.unwrap();
    let args = ["--join", &node.listen_addrs()[0].to_string(), "--picture", "joined.png"];
    let text = tokio::task::block_in_place(|| run(directory, &secret, &args));
    assert!(!text.contains("made a record"), "{text}");
    assert!(fs::read(directory.join("joined.png")).unwrap() == fs::read(directory.join("anomalies.png")).unwrap());
    node.shutdown().await;
}
