//! Tests merging of listings, local file search, and the receiving side of transfers.

use std::collections::BTreeMap;
use std::fs;

use starling_core::ids::NodeId;

use super::error::FilesError;
use super::listing::{FileEntry, Found, Listing};
use super::read::{self, open_if_unchanged};
use super::write::{self, DestinationState, temporary_path};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn names() -> BTreeMap<NodeId, String> {
    [(node(1), "a"), (node(2), "b"), (node(3), "c")].map(|(node, name)| (node, name.to_owned())).into()
}

fn file(path: &str, size: u64, modified: u64) -> FileEntry {
    FileEntry { path: path.to_owned(), size, modified }
}

#[test]
fn copies_may_differ_in_mtime() {
    let responses = [(1, 7), (2, 9), (3, 8)].map(|(number, time)| (node(number), Found::File(file("/x", 5, time))));
    let listing = Listing::merge("/x", &names(), responses.into());
    listing.check(true).unwrap();
    assert_eq!((listing.files[0].size(), listing.files[0].modified()), (5, 9));
    assert!(!listing.is_directory);
}

#[test]
fn missing_path_error_names_the_workers() {
    let responses = [1, 2, 3].map(|number| (node(number), Found::Nothing)).into();
    let error = Listing::merge("/x", &names(), responses).check(false).unwrap_err();
    assert!(matches!(error, FilesError::Nowhere { .. }));
    assert!(error.to_string().starts_with("no worker has /x (asked: a, b, c); "), "{error}");
}

#[test]
fn empty_directory_exists() {
    let responses = vec![(node(1), Found::Files(Vec::new())), (node(2), Found::Nothing)];
    let listing = Listing::merge("/x", &names(), responses);
    listing.check(true).unwrap();
    assert!(listing.is_directory && listing.files.is_empty());
}

#[test]
fn copies_of_other_sizes_are_named_with_their_sizes() {
    let responses = [(1, 5), (2, 6), (3, 5)].map(|(number, size)| (node(number), Found::File(file("/x", size, 0))));
    let error = Listing::merge("/x", &names(), responses.into()).check(false).unwrap_err();
    let text = "/x is not the same file on all nodes: 5 bytes on a, c, 6 bytes on b; ";
    assert!(error.to_string().starts_with(text), "{error}");
}

#[test]
fn missing_copy_fails_only_if_required_everywhere() {
    let responses = vec![
        (node(1), Found::Files(vec![file("/d/x", 1, 0), file("/d/y", 2, 0)])),
        (node(2), Found::Files(vec![file("/d/y", 2, 0)])),
        (node(3), Found::Nothing),
    ];
    let listing = Listing::merge("/d", &names(), responses);
    listing.check(false).unwrap();
    let holders: Vec<Vec<NodeId>> = listing.files.iter().map(|file| file.nodes().collect()).collect();
    assert_eq!(holders, [vec![node(1)], vec![node(1), node(2)]]);
    assert_eq!(listing.lacking(&listing.files[1]).collect::<Vec<_>>(), [node(3)]);
    let error = listing.check(true).unwrap_err();
    assert!(error.to_string().starts_with("/d/x is not on every node: b, c lack it"), "{error}");
}

#[test]
fn merge_handles_duplicate_and_missing_responses() {
    // After a worker had left, another one ran its task and so answered twice.
    let responses = vec![(node(1), Found::File(file("/x", 1, 0))), (node(1), Found::File(file("/x", 1, 0)))];
    let listing = Listing::merge("/x", &names(), responses);
    listing.check(true).unwrap();
    assert_eq!((listing.asked.len(), listing.files[0].copies.len()), (1, 1));
}

#[test]
fn ambiguous_node_names_include_ids() {
    let names = [(node(1), "w"), (node(2), "w"), (node(3), "")].map(|(node, name)| (node, name.to_owned())).into();
    let responses = [1, 2, 3].map(|number| (node(number), Found::Nothing)).into();
    let listing = Listing::merge("/x", &names, responses);
    let text = listing.name_of([node(1), node(3)]);
    assert_eq!(text, format!("w ({}), {}", node(1), node(3)));
}

#[test]
fn paths_directories_and_patterns_are_found() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_str().unwrap();
    fs::create_dir_all(directory.path().join("d/e")).unwrap();
    for name in ["d/a.csv", "d/e/b.csv", "d/c.txt", "[x].csv"] {
        fs::write(directory.path().join(name), name).unwrap();
    }
    std::os::unix::fs::symlink(directory.path().join("gone"), directory.path().join("d/link")).unwrap();
    let paths = |pattern: &str| match read::find(&format!("{root}/{pattern}")).unwrap() {
        Found::Nothing => vec!["nothing".to_owned()],
        Found::File(file) => vec![file.path[root.len() + 1..].to_owned()],
        Found::Files(files) => files.iter().map(|file| file.path[root.len() + 1..].to_owned()).collect(),
    };
    assert_eq!(paths("d/a.csv"), ["d/a.csv"]);
    assert_eq!(paths("d"), ["d/a.csv", "d/c.txt", "d/e/b.csv"]);
    assert_eq!(paths("d/*.csv"), ["d/a.csv"]);
    assert_eq!(paths("**/*.csv"), ["[x].csv", "d/a.csv", "d/e/b.csv"]);
    assert_eq!(paths("[x].csv"), ["[x].csv"]);
    for absent in ["none", "none/at/all", "*.parquet", "d/a.csv/x"] {
        assert_eq!(paths(absent), ["nothing"], "{absent}");
    }
    assert!(matches!(read::find("relative"), Err(FilesError::Relative { .. })));
    assert!(matches!(read::find(&format!("{root}/a**b")), Err(FilesError::Pattern { .. })));
}

#[test]
fn symlink_loop_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(directory.path(), directory.path().join("self")).unwrap();
    // Either the system refuses so many links, or the search does.
    let outcome = read::find(directory.path().to_str().unwrap());
    assert!(matches!(outcome, Err(FilesError::Io { .. })), "{outcome:?}");
}

#[test]
fn a_file_that_was_replaced_is_not_opened() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("x");
    fs::write(&path, "12345").unwrap();
    let Found::File(entry) = read::find(path.to_str().unwrap()).unwrap() else { panic!("no file") };
    let open = open_if_unchanged(&entry).unwrap().unwrap();
    assert_eq!(read::read_at(&open, 1, 3).unwrap(), b"23");
    assert_eq!(read::read_at(&open, 3, 9).unwrap(), b"45");
    fs::write(&path, "123456").unwrap();
    assert!(open_if_unchanged(&entry).unwrap().is_none());
    fs::remove_file(&path).unwrap();
    assert!(open_if_unchanged(&entry).unwrap().is_none());
}

#[test]
fn out_of_order_chunks_are_verified_and_keep_the_mtime() {
    use sha2::Digest;
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("x");
    let path = target.to_str().unwrap();
    let digest: [u8; 32] = sha2::Sha256::digest(b"hello world").into();
    assert_eq!(write::begin(path, 7, 11, false, false, false).unwrap(), DestinationState::Ready);
    write::write_chunk(path, 7, 6, b"world").unwrap();
    assert!(!target.exists());
    write::write_chunk(path, 7, 0, b"hello ").unwrap();
    let time = 1_600_000_000_123_456_789;
    assert!(write::end(path, 7, digest, time, None).unwrap());
    assert_eq!(fs::read(&target).unwrap(), b"hello world");
    let Found::File(found) = read::find(path).unwrap() else { panic!("no file") };
    assert_eq!(found.modified, time);
    assert!(!temporary_path(path, 7).exists());
    // An attempt whose result was lost is repeated.
    assert!(write::end(path, 7, digest, time, None).unwrap());

    assert_eq!(write::begin(path, 8, 11, false, false, false).unwrap(), DestinationState::SameSize(digest));
    assert_eq!(write::begin(path, 8, 12, false, false, false).unwrap(), DestinationState::DifferentSize);
    assert_eq!(write::begin(path, 8, 12, true, false, false).unwrap(), DestinationState::Ready);
    write::write_chunk(path, 8, 0, b"hello worse!").unwrap();
    assert!(!write::end(path, 8, digest, time, None).unwrap());
    assert_eq!(fs::read(&target).unwrap(), b"hello world");
    assert!(!temporary_path(path, 8).exists());
}

#[test]
fn a_copy_has_the_mode_of_its_original_unless_the_replaced_file_is_more_private() {
    use sha2::Digest;
    use std::os::unix::fs::MetadataExt;
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("x");
    let path = target.to_str().unwrap();
    let mode_of = |path: &std::path::Path| fs::metadata(path).unwrap().mode() & 0o777;
    for (original, expected) in [(0o755, 0o755), (0o400, 0o400), (0o644, 0o600)] {
        assert_eq!(write::begin(path, 7, 1, true, false, true).unwrap(), DestinationState::Ready);
        assert_eq!(mode_of(&temporary_path(path, 7)), 0o600);
        write::write_chunk(path, 7, 0, b"x").unwrap();
        assert!(write::end(path, 7, sha2::Sha256::digest(b"x").into(), 0, Some(original)).unwrap());
        assert_eq!(mode_of(&target), expected);
    }
}

#[test]
fn directories_are_created_only_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let inner = directory.path().join("d/e");
    let path = inner.join("x");
    let path = path.to_str().unwrap();
    let absent = DestinationState::NoDirectory(inner.display().to_string());
    assert_eq!(write::begin(path, 1, 0, false, false, false).unwrap(), absent);
    assert!(!inner.exists());
    assert_eq!(write::begin(path, 1, 0, false, true, false).unwrap(), DestinationState::Ready);
    write::abort(path, 1);
    assert_eq!(fs::read_dir(&inner).unwrap().count(), 0);
    assert_eq!(write::begin(inner.to_str().unwrap(), 1, 0, true, true, false).unwrap(), DestinationState::IsDirectory);
}
