//! Fuzz target for parsing Hive partition paths.

use starling_testing::fuzzing::decoder;

use super::{PartitionPath, directory_name, infer_type, parse_value};

decoder!(
    partition_paths,
    "tables",
    ["year=2024/city=S%C3%A3o%2F/a.csv\nyear=-1/city=NULL/b.csv\nyear=__HIVE_DEFAULT_PARTITION__/.a=%ff/c.csv"]
);

/// Each line is the path of a file.
fn partition_paths(bytes: &[u8]) {
    let paths: Vec<_> = String::from_utf8_lossy(bytes).lines().map(PartitionPath::parse).collect();
    for path in &paths {
        for column in path.keys() {
            let value = path.get(&column).expect("each key has a value");
            assert!(parse_value(value, &infer_type(&column, &paths)).is_ok());
            let written = format!("{}/file", directory_name(&column, value));
            assert_eq!(PartitionPath::parse(&written).get(&column), Some(value));
        }
    }
}
