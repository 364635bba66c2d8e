//! Fuzz targets for the parsers of configuration files and scheduler files.

use std::path::Path;

use starling_testing::fuzzing::decoder;

use crate::cluster::scheduler_file::parse_content;
use crate::config::file::ConfigFile;
use crate::config::parse::parse_addrs;

starling_testing::watch_allocations!();

decoder!(
    configuration,
    "text",
    [
        "role = 'worker'\njoin = ['alpha:8786', '[::1]:1']\nthreads = 2\n",
        "memory-limit = '1.5GiB'\nspill-limit = '1000'\nrecord-limit = '64 MB'\n",
        "resources = 'gpu=1,disk=0.5'\n",
    ]
);

fn configuration(bytes: &[u8]) {
    let Ok(file) = ConfigFile::parse(&String::from_utf8_lossy(bytes), Path::new("node.toml")) else { return };
    drop((file.memory_limit_bytes(), file.spill_limit_bytes(), file.record_limit_bytes(), file.resources()));
    drop(parse_addrs(&file.join));
}

decoder!(scheduler_addresses, "text", [r#"{"addresses":["/ip4/127.0.0.1/tcp/8786","/dns4/alpha/tcp/1","::1"]}"#]);

fn scheduler_addresses(bytes: &[u8]) {
    let Ok(addrs) = parse_content(&String::from_utf8_lossy(bytes)) else { return };
    assert!(!addrs.is_empty());
    drop(parse_addrs(&addrs));
}
