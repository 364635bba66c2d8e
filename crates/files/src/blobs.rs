//! Whole files by path or URL, read and written at once, for other crates of this workspace. All functions block, so
//! only tasks call them, and threads that may wait.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use starling_runtime::whole_file;

use super::csv_parse::CsvError;
use super::input::{ReadError, remote};
use super::paths::{is_url, shown_url};

fn unread(name: &str) -> impl FnOnce(io::Error) -> ReadError {
    let path = shown_url(name);
    move |source| CsvError::Io { path, source }.into()
}

fn unwritten(path: &Path) -> impl FnOnce(io::Error) -> ReadError {
    let path = path.display().to_string();
    move |source| ReadError::Write { path, source }
}

/// The outcome, or `None` if there is no such file.
fn if_there<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The bytes of a file, or a range of them; `None` if there is no such file.
///
/// # Errors
/// If it cannot be read, or ends before the range does.
pub fn read(name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, ReadError> {
    let len = range.as_ref().map(|range| range.end.saturating_sub(range.start));
    let bytes = if is_url(name) { remote::get(name, range)? } else { read_local(name, range).map_err(unread(name))? };
    match (&bytes, len) {
        (Some(bytes), Some(len)) if bytes.len() as u64 != len => Err(unread(name)(ErrorKind::UnexpectedEof.into())),
        _ => Ok(bytes),
    }
}

fn read_local(path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>> {
    let Some(file) = if_there(File::open(path))? else { return Ok(None) };
    let len = file.metadata()?.len();
    let range = range.unwrap_or(0..len);
    // The range may come from a damaged file, so memory is taken only for what is there.
    let end = range.end.min(len);
    let mut bytes = vec![0; end.saturating_sub(range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(Some(bytes.into()))
}

/// The size of a file in bytes; `None` if there is no such file.
///
/// # Errors
/// If it cannot be found out.
pub fn size(name: &str) -> Result<Option<u64>, ReadError> {
    if is_url(name) {
        return remote::size(name);
    }
    Ok(if_there(fs::metadata(name)).map_err(unread(name))?.map(|metadata| metadata.len()))
}

/// Writes a file, which replaces an earlier one once it is whole. Creates missing directories.
///
/// # Errors
/// If it cannot be written.
pub fn write(name: &str, bytes: Bytes) -> Result<(), ReadError> {
    if is_url(name) {
        return remote::put(name, bytes);
    }
    let path = Path::new(name);
    let folder = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(folder).and_then(|()| whole_file::write(path, &bytes)).map_err(unwritten(path))
}

/// Fails if files cannot be written at a URL.
///
/// # Errors
/// If that is so.
pub fn check_writable(name: &str) -> Result<(), ReadError> {
    if is_url(name) { remote::check_writable(name) } else { Ok(()) }
}

/// Removes a file, if it exists.
///
/// # Errors
/// If it cannot be removed.
pub fn remove(name: &str) -> Result<(), ReadError> {
    if is_url(name) {
        return remote::remove(&[name.to_owned()]);
    }
    if_there(fs::remove_file(name)).map(drop).map_err(unwritten(Path::new(name)))
}

/// The names directly below a folder, in no order. Those of folders end with a slash.
///
/// # Errors
/// If they cannot be listed.
pub fn names(folder: &str) -> Result<Vec<String>, ReadError> {
    if is_url(folder) {
        return remote::names(folder);
    }
    let Some(entries) = if_there(fs::read_dir(folder)).map_err(unread(folder))? else { return Ok(Vec::new()) };
    let name = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        let slash = if entry.path().is_dir() { "/" } else { "" };
        Ok(format!("{}{slash}", entry.file_name().to_string_lossy()))
    };
    entries.map(name).collect::<io::Result<_>>().map_err(unread(folder))
}

/// Removes a folder with all that is in it, if it exists.
///
/// # Errors
/// If something cannot be removed.
pub fn remove_folder(folder: &str) -> Result<(), ReadError> {
    if is_url(folder) {
        return remote::remove_below(folder);
    }
    if_there(fs::remove_dir_all(folder)).map(drop).map_err(unwritten(Path::new(folder)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::set_environment;
    use crate::stores::server::{KEY, Server};

    #[test]
    fn files_come_and_go_with_their_folders() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("a").display().to_string();
        let file = format!("{root}/b/c");
        assert_eq!((read(&file, None).unwrap(), size(&file).unwrap()), (None, None));
        write(&file, Bytes::from_static(b"12345")).unwrap();
        assert_eq!(read(&file, Some(1..3)).unwrap().unwrap(), &b"23"[..]);
        assert_eq!((read(&file, None).unwrap().unwrap().len(), size(&file).unwrap()), (5, Some(5)));
        assert!(read(&file, Some(3..9)).is_err() && read(&file, Some(1 << 60..1 << 61)).is_err());
        assert_eq!(
            (names(&root).unwrap(), names(&format!("{root}/b")).unwrap()),
            (vec!["b/".into()], vec!["c".into()])
        );
        remove(&file).unwrap();
        remove(&file).unwrap();
        assert_eq!(read(&file, None).unwrap(), None);
        remove_folder(&root).unwrap();
        assert!(names(&root).unwrap().is_empty());
    }

    #[test]
    fn objects_in_a_bucket_come_and_go_too() {
        let server = Server::s3();
        let environment = [
            ("AWS_ENDPOINT_URL", &*server.url),
            ("AWS_REGION", "here"),
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", "very-secret"),
            ("AWS_ALLOW_HTTP", "true"),
        ];
        set_environment("blobs", &environment);
        let file = "s3://blobs/a/b/0";
        assert_eq!((read(file, None).unwrap(), size(file).unwrap()), (None, None));
        write(file, Bytes::from_static(b"12345")).unwrap();
        write("s3://blobs/a/c", Bytes::from_static(b"6")).unwrap();
        assert_eq!(read(file, None).unwrap().unwrap(), &b"12345"[..]);
        assert_eq!(
            (read(file, Some(1..3)).unwrap().unwrap(), size(file).unwrap()),
            (Bytes::from_static(b"23"), Some(5))
        );
        assert!(read(file, Some(3..9)).is_err());
        assert_eq!(names("s3://blobs/a").unwrap(), ["c"]);
        remove_folder("s3://blobs/a").unwrap();
        assert!(server.paths().is_empty());
    }
}
