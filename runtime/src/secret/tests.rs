//! Secret lookup order, validation errors, file creation and permission checks.

use super::*;

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

/// A machine-wide secret path that does not exist.
const NO_MACHINE: &str = "/nonexistent/secret";

fn private(path: &Path, text: &str) {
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
    let folder = folder();
    let (named, default) = (folder.path().join("named"), folder.path().join("default"));
    let [a, b, c, d] = [(); 4].map(|()| ClusterSecret::generate());
    private(&named, a.to_text());
    private(&default, d.to_text());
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
    let folder = folder();
    let default = folder.path().join("default");
    private(&default, ClusterSecret::generate().to_text());
    let absent = folder.path().join("absent");
    let error = find_in(Some(&absent), None, None, Some(&default), Path::new(NO_MACHINE)).unwrap_err();
    assert!(error.to_string().contains("scp user@scheduler"), "{error}");
    assert!(find_in(None, Some("short"), None, Some(&default), Path::new(NO_MACHINE)).is_err());
}

#[test]
fn the_machines_secret_is_for_users_without_their_own() {
    let folder = folder();
    let (own, of_machine) = (folder.path().join("own"), folder.path().join("machine"));
    let shared = ClusterSecret::generate();
    private(&of_machine, shared.to_text());
    let found = find_in(None, None, None, Some(&own), &of_machine).unwrap();
    assert_eq!(found, (shared, SecretSource::Default(of_machine)));
}

#[test]
fn the_user_secret_takes_precedence_over_the_machine_secret() {
    let folder = folder();
    let (own, of_machine) = (folder.path().join("own"), folder.path().join("machine"));
    let secret = ClusterSecret::generate();
    private(&own, secret.to_text());
    private(&of_machine, ClusterSecret::generate().to_text());
    assert_eq!(find_in(None, None, None, Some(&own), &of_machine).unwrap().0, secret);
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
    let folder = folder();
    let path = folder.path().join("none");
    let error = find_in(None, None, None, Some(&path), Path::new(NO_MACHINE)).unwrap_err();
    assert!(matches!(error, SecretError::Missing { .. }));
    let text = error.to_string();
    assert!(text.contains("scp user@scheduler:~/.config/starling/secret ~/.config/starling/secret"), "{text}");
    assert!(text.contains(path.to_str().unwrap()) && text.contains("--insecure"), "{text}");
}

#[test]
fn a_file_is_created_once_and_then_read() {
    let folder = folder();
    let path = folder.path().join("deep/er/secret");
    let (made, new) = ClusterSecret::create(&path).unwrap();
    assert!(new);
    let (again, new) = ClusterSecret::create(&path).unwrap();
    assert!(!new);
    assert_eq!(made, again);
    let left: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().collect();
    assert_eq!(left.len(), 1, "a draft was left behind: {left:?}");
}

#[test]
fn concurrent_creators_get_the_same_secret() {
    let folder = folder();
    let path = folder.path().join("secret");
    let secrets: Vec<_> = std::thread::scope(|scope| {
        let makers: Vec<_> = (0..8).map(|_| scope.spawn(|| ClusterSecret::create(&path).unwrap())).collect();
        makers.into_iter().map(|maker| maker.join().unwrap()).collect()
    });
    assert_eq!(secrets.iter().filter(|(_, new)| *new).count(), 1);
    assert!(secrets.iter().all(|(secret, _)| *secret == secrets[0].0));
}

#[cfg(unix)]
#[test]
fn a_created_file_is_private_and_an_exposed_one_is_rejected() {
    use std::os::unix::fs::PermissionsExt;
    let folder = folder();
    let path = folder.path().join("secret");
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
    let folder = folder();
    // Kubernetes reaches the file through two links.
    let data = folder.path().join("..2026_01_01");
    fs::create_dir(&data).unwrap();
    let secret = ClusterSecret::generate();
    private(&data.join("secret"), secret.to_text());
    symlink(&data, folder.path().join("..data")).unwrap();
    let path = folder.path().join("secret");
    symlink("..data/secret", &path).unwrap();
    let read_as = |mode| {
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        ClusterSecret::read(&path)
    };
    let is_roots = fs::metadata(&path).unwrap().uid() == 0;
    for mode in [0o444, 0o440] {
        match read_as(mode) {
            Ok(read) => assert!(is_roots && read == secret),
            // The owner can change the mode of the file, so it is refused.
            Err(error) => assert!(!is_roots && matches!(error, SecretError::Exposed { .. }), "{error}"),
        }
    }
    assert_eq!(read_as(0o400).unwrap(), secret);
    for mode in [0o644, 0o666, 0o464, 0o446, 0o422] {
        let error = read_as(mode).unwrap_err();
        assert!(matches!(error, SecretError::Exposed { mode: found, .. } if found == mode), "{error}");
        assert_eq!(error.to_string().contains("written by others"), mode != 0o644, "{error}");
    }
}
