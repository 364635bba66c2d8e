//! Secret lookup order, validation errors, file creation and permission checks.

use super::*;

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

/// A machine-wide secret path that does not exist.
const NO_MACHINE: &str = "/nonexistent/secret";

fn write_secret(path: &Path, text: &str) {
    write_private(path, text).unwrap();
}

#[test]
fn a_generated_secret_round_trips_as_text() {
    let secret = ClusterSecret::generate();
    let text = format!("  {}\n", secret.to_text());
    assert_eq!(ClusterSecret::from_text(&text, SecretSource::Environment).unwrap(), secret);
    assert_ne!(ClusterSecret::generate(), secret);
}

#[test]
fn debug_redacts_the_secret() {
    let secret = ClusterSecret::generate();
    assert_eq!(format!("{secret:?}"), "ClusterSecret(..)");
}

#[test]
fn a_short_truncated_or_multiline_secret_is_rejected() {
    let from = SecretSource::Environment;
    let text = ClusterSecret::generate().to_text().to_owned();
    let refused = |text: &str| ClusterSecret::from_text(text, from.clone()).unwrap_err();
    assert!(matches!(refused("hunter2"), SecretError::TooShort { chars: 7, .. }));
    assert!(matches!(refused(""), SecretError::TooShort { chars: 0, .. }));
    assert!(matches!(refused(&text[..50]), SecretError::Damaged { .. }));
    assert!(matches!(refused(&format!("{text}\n{text}")), SecretError::NotText { .. }));
}

#[test]
fn sources_are_tried_in_order() {
    let dir = temp_dir();
    let (named, default) = (dir.path().join("named"), dir.path().join("default"));
    let [a, b, c, d] = [(); 4].map(|()| ClusterSecret::generate());
    write_secret(&named, a.to_text());
    write_secret(&default, d.to_text());
    let find = |file, environment, config| {
        find_in(file, environment, config, Some(default.as_path()), Path::new(NO_MACHINE)).unwrap()
    };
    let (env, config) = (Some(b.to_text()), Some(c.to_text()));
    assert_eq!(find(Some(named.as_path()), env, config), (a, SecretSource::File(named.clone())));
    assert_eq!(find(None, env, config), (b.clone(), SecretSource::Environment));
    assert_eq!(find(None, None, config), (c.clone(), SecretSource::Configuration));
    assert_eq!(find(None, None, None), (d, SecretSource::Default(default.clone())));
}

#[test]
fn a_source_with_an_invalid_secret_is_not_skipped() {
    let dir = temp_dir();
    let default = dir.path().join("default");
    write_secret(&default, ClusterSecret::generate().to_text());
    let absent = dir.path().join("absent");
    let error = find_in(Some(&absent), None, None, Some(&default), Path::new(NO_MACHINE)).unwrap_err();
    assert!(error.to_string().contains("scp user@scheduler"), "{error}");
    assert!(find_in(None, Some("short"), None, Some(&default), Path::new(NO_MACHINE)).is_err());
}

#[test]
fn the_machines_secret_is_for_users_without_their_own() {
    let dir = temp_dir();
    let (user_path, machine_path) = (dir.path().join("own"), dir.path().join("machine"));
    let shared = ClusterSecret::generate();
    write_secret(&machine_path, shared.to_text());
    let found = find_in(None, None, None, Some(&user_path), &machine_path).unwrap();
    assert_eq!(found, (shared, SecretSource::Default(machine_path)));
}

#[test]
fn the_user_secret_takes_precedence_over_the_machine_secret() {
    let dir = temp_dir();
    let (user_path, machine_path) = (dir.path().join("own"), dir.path().join("machine"));
    let secret = ClusterSecret::generate();
    write_secret(&user_path, secret.to_text());
    write_secret(&machine_path, ClusterSecret::generate().to_text());
    assert_eq!(find_in(None, None, None, Some(&user_path), &machine_path).unwrap().0, secret);
}

#[cfg(unix)]
#[test]
fn the_group_may_read_a_secret_of_root() {
    assert_eq!(exposure_of(0o640, true, || false), Exposure::None);
}

#[cfg(unix)]
#[test]
fn the_group_may_not_read_a_secret_of_another_user() {
    assert_eq!(exposure_of(0o640, false, || false), Exposure::Open { mode: 0o640 });
}

#[cfg(unix)]
#[test]
fn the_group_may_not_write_a_secret_of_root() {
    assert_eq!(exposure_of(0o660, true, || false), Exposure::Open { mode: 0o660 });
}

#[test]
fn a_missing_secret_error_explains_how_to_copy_it() {
    let dir = temp_dir();
    let path = dir.path().join("none");
    let error = find_in(None, None, None, Some(&path), Path::new(NO_MACHINE)).unwrap_err();
    assert!(matches!(error, SecretError::Missing { .. }));
    let text = error.to_string();
    assert!(text.contains("scp user@scheduler:~/.config/starling/secret ~/.config/starling/secret"), "{text}");
    assert!(text.contains(path.to_str().unwrap()) && text.contains("--insecure"), "{text}");
}

#[test]
fn a_file_is_created_once_and_then_read() {
    let dir = temp_dir();
    let path = dir.path().join("deep/er/secret");
    let (created, new) = ClusterSecret::create(&path).unwrap();
    assert!(new);
    let (reread, new) = ClusterSecret::create(&path).unwrap();
    assert!(!new);
    assert_eq!(created, reread);
    let files: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().collect();
    assert_eq!(files.len(), 1, "a temporary file was left behind: {files:?}");
}

#[test]
fn concurrent_creators_get_the_same_secret() {
    let dir = temp_dir();
    let path = dir.path().join("secret");
    let secrets: Vec<_> = std::thread::scope(|scope| {
        let creators: Vec<_> = (0..8).map(|_| scope.spawn(|| ClusterSecret::create(&path).unwrap())).collect();
        creators.into_iter().map(|creator| creator.join().unwrap()).collect()
    });
    assert_eq!(secrets.iter().filter(|(_, new)| *new).count(), 1);
    assert!(secrets.iter().all(|(secret, _)| *secret == secrets[0].0));
}

#[cfg(unix)]
#[test]
fn a_created_file_is_private_and_an_exposed_one_is_rejected() {
    use std::os::unix::fs::PermissionsExt;
    let dir = temp_dir();
    let path = dir.path().join("secret");
    ClusterSecret::create(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    let error = ClusterSecret::read(&path).unwrap_err();
    assert!(matches!(error, SecretError::Exposed { mode: 0o644, .. }));
    assert!(error.to_string().contains("chmod 600"), "{error}");
}

#[cfg(unix)]
#[test]
fn a_container_mount_is_accepted_unless_others_can_write_it() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
    let dir = temp_dir();
    // Kubernetes reaches the file through two links.
    let data = dir.path().join("..2026_01_01");
    fs::create_dir(&data).unwrap();
    let secret = ClusterSecret::generate();
    write_secret(&data.join("secret"), secret.to_text());
    symlink(&data, dir.path().join("..data")).unwrap();
    let path = dir.path().join("secret");
    symlink("..data/secret", &path).unwrap();
    let read_as = |mode| {
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        ClusterSecret::read(&path)
    };
    let is_root_owned = fs::metadata(&path).unwrap().uid() == 0;
    for mode in [0o444, 0o440] {
        match read_as(mode) {
            Ok(read) => assert!(is_root_owned && read == secret),
            // The owner can change the mode of the file, so it is refused.
            Err(error) => assert!(!is_root_owned && matches!(error, SecretError::Exposed { .. }), "{error}"),
        }
    }
    assert_eq!(read_as(0o400).unwrap(), secret);
    for mode in [0o644, 0o666, 0o464, 0o446, 0o422] {
        let error = read_as(mode).unwrap_err();
        assert!(matches!(error, SecretError::Exposed { mode: found, .. } if found == mode), "{error}");
        assert_eq!(error.to_string().contains("written by others"), mode != 0o644, "{error}");
    }
}
