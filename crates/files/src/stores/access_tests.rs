//! Tests how credentials and endpoints are resolved from the environment. Requests go only to local test servers.

use std::fs;

use object_store::ObjectStoreExt;
use tempfile::TempDir;

use super::server::{KEY, Server};
use super::{Remote, open};

fn open_with(url: &str, variables: &[(&str, &str)]) -> Result<Remote, String> {
    let (scheme, authority) = url.split_once("://").unwrap();
    let environment: Vec<_> = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    open(scheme, authority, &environment).map_err(|error| error.to_string())
}

/// A home directory with profiles, a bucket with a file, and a stand-in for the instance metadata service.
struct AwsMachine {
    home: TempDir,
    s3: Server,
    metadata: Server,
}

impl AwsMachine {
    fn new() -> AwsMachine {
        let (home, s3) = (tempfile::tempdir().unwrap(), Server::s3());
        s3.put("/bucket/file", "text");
        let config = "[profile work] # mine\r\nregion = here\naws_access_key_id = overridden\n\
                      [profile direct]\nendpoint_url = https://127.0.0.1:1\nsts =\n  endpoint_url = wrong\n\
                      [profile \"by service\"]\nservices = own\n[services own]\ns3 =\n  endpoint_url = https://127.0.0.1:2\n\
                      [profile circle]\nrole_arn = arn\nsource_profile = circle\n\
                      [profile admin]\nrole_arn = arn\nsource_profile = work\nmfa_serial = 1\n\
                      [profile half]\naws_secret_access_key = hidden\n\
                      [profile bare]\nregion = here\n";
        let keys = |name: &str, id: &str| {
            format!("[{name}]\nAWS_ACCESS_KEY_ID={id}\n; aws_access_key_id = old\naws_secret_access_key = hidden=\n")
        };
        fs::create_dir(home.path().join(".aws")).unwrap();
        fs::write(home.path().join(".aws/config"), config).unwrap();
        let credentials = [keys("work", KEY), keys("admin", KEY), keys("guest", "somebody")].concat();
        fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
        AwsMachine { home, s3, metadata: Server::http() }
    }

    async fn read(&self, variables: &[(&str, &str)]) -> Result<(), String> {
        let machine = [
            ("HOME", self.home.path().to_str().unwrap()),
            ("AWS_ENDPOINT_URL", &self.s3.url),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_METADATA_ENDPOINT", &self.metadata.url),
        ];
        let remote = open_with("s3://bucket", &[&machine, variables].concat())?;
        remote.store.get(&"file".into()).await.map(drop).map_err(|error| format!("{error}; {}", remote.remedy))
    }
}

#[tokio::test]
async fn a_broken_profile_never_falls_back_to_the_instance_role() {
    let machine = AwsMachine::new();
    machine.read(&[("AWS_PROFILE", "work")]).await.unwrap();
    for (profile, expected) in [
        ("guest", "403"),
        ("typo", ".aws/credentials has this profile"),
        ("circle", "its source profiles form a cycle"),
        ("admin", "it has mfa_serial"),
        ("half", "lacks aws_access_key_id"),
    ] {
        let error = machine.read(&[("AWS_PROFILE", profile)]).await.unwrap_err();
        assert!([expected, profile, "AWS_PROFILE"].iter().all(|part| error.contains(part)), "{error}");
        assert!(!error.contains("hidden"), "{error}");
        let with_keys = [("AWS_PROFILE", profile), ("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", "secret")];
        machine.read(&with_keys).await.unwrap();
    }
    assert!(machine.metadata.log().is_empty());
}

#[test]
fn a_profile_names_the_region_and_the_endpoint() {
    let machine = AwsMachine::new();
    let config = machine.home.path().join(".aws/config").display().to_string();
    for (profile, expected) in
        [("direct", "127.0.0.1:1,"), ("by service", "127.0.0.1:2,"), ("bare", "AWS_REGION is set")]
    {
        let variables = [("AWS_CONFIG_FILE", &*config), ("AWS_PROFILE", profile), ("AWS_SKIP_SIGNATURE", "true")];
        let remedy = open_with("s3://bucket", &variables).unwrap().remedy;
        assert!(remedy.contains(expected), "{remedy}");
    }
}

#[test]
fn only_amazons_regions_must_fit_into_a_host_name() {
    let variables =
        [("AWS_SKIP_SIGNATURE", "true"), ("AWS_REGION", "zone.a"), ("AWS_ENDPOINT_URL", "https://127.0.0.1:1")];
    open_with("s3://bucket", &variables).unwrap();
    assert!(open_with("s3://bucket", &variables[..2]).unwrap_err().contains("set AWS_REGION"));
}

#[tokio::test]
async fn a_web_identity_is_not_sent_without_tls_if_that_is_forbidden() {
    let (sts, token) = (Server::http(), tempfile::NamedTempFile::new().unwrap());
    let variables = [
        ("AWS_ALLOW_HTTP", "false"),
        ("AWS_ENDPOINT_URL_S3", "https://127.0.0.1:1"),
        ("AWS_ENDPOINT_URL_STS", &*sts.url),
        ("AWS_ROLE_ARN", "arn"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
    ];
    let store = open_with("s3://bucket", &variables).unwrap().store;
    let error = store.get(&"file".into()).await.unwrap_err().to_string();
    assert!(error.contains("has no TLS") && sts.log().is_empty(), "{error}");
}

#[tokio::test]
async fn the_metadata_service_is_asked_unless_it_is_disabled() {
    let machine = AwsMachine::new();
    let disabled = ("AWS_EC2_METADATA_DISABLED", "True");
    // Half of a web identity is not a credential.
    for variables in [&[disabled][..], &[disabled, ("AWS_WEB_IDENTITY_TOKEN_FILE", "token")]] {
        let error = machine.read(variables).await.unwrap_err();
        assert!(error.contains("AWS_EC2_METADATA_DISABLED forbids"), "{error}");
    }
    machine.read(&[disabled, ("AWS_PROFILE", "work")]).await.unwrap();
    assert!(machine.metadata.log().is_empty());

    let role = format!(
        r#"{{"AccessKeyId": "{KEY}", "SecretAccessKey": "s", "Token": "t", "Expiration": "2100-01-01T00:00:00Z"}}"#
    );
    for answer in ["token", "role", &role] {
        machine.metadata.refuse(1, "200 OK", &[], answer);
    }
    machine.read(&[("AWS_EC2_METADATA_DISABLED", "false")]).await.unwrap();
    assert_eq!(machine.metadata.log().len(), 3);
}

#[test]
fn the_server_of_a_container_comes_from_the_url_or_the_environment() {
    let (key, string) = (("AZURE_STORAGE_KEY", "a2V5"), "AZURE_STORAGE_CONNECTION_STRING");
    for (url, variables, expected) in [
        ("abfss://data@firm.dfs.core.windows.net", &[key][..], "firm.blob.core.windows.net"),
        ("abfs://data@firm.dfs.core.chinacloudapi.cn", &[key], "firm.blob.core.chinacloudapi.cn"),
        ("az://data", &[key, ("AZURE_STORAGE_ACCOUNT", "firm")], "firm.blob.core.windows.net"),
        (
            "az://data@other",
            &[key, ("AZURE_STORAGE_ACCOUNT", "firm"), ("FSSPEC_ABFS_ACCOUNT_KEY", "b3du")],
            "other.blob.core.windows.net",
        ),
        ("az://data", &[(string, "AccountName=firm;AccountKey=aw==;EndpointSuffix=example")], "firm.blob.example"),
        (
            "az://data@firm",
            &[(string, "BlobEndpoint=https://firm.blob.example/;SharedAccessSignature=sig=x")],
            "firm.blob.example",
        ),
    ] {
        let remedy = open_with(url, variables).unwrap().remedy;
        assert!(remedy.contains(&format!("the server is https://{expected},")), "{remedy}");
    }
}

#[test]
fn wrong_settings_of_azure_and_gcs_are_named() {
    let (account, key) = (("AZURE_STORAGE_ACCOUNT_NAME", "firm"), ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"));
    for (url, variables, expected) in [
        ("az://data", &[key][..], "set AZURE_STORAGE_ACCOUNT_NAME"),
        ("abfss://firm.dfs.core.windows.net", &[key], "write it as az://CONTAINER/PATH"),
        ("abfss://data@firm.dfs.example", &[key], "write it as az://CONTAINER/PATH"),
        ("abfss://data@other", &[account, key], "the key or endpoint is that of firm"),
        ("az://data", &[account, ("AZURE_STORAGE_KEY", "hidden!")], "access is by AZURE_STORAGE_KEY"),
        ("az://data", &[account, ("AZURE_CLIENT_SECRET", "hidden")], "AZURE_STORAGE_CLIENT_ID is not"),
        ("az://data", &[("AZURE_STORAGE_CONNECTION_STRING", "AccountKey=hidden")], "it needs AccountName"),
        ("az://data", &[account, key, ("AZURE_ENDPOINT", "http://127.0.0.1:1")], "set AZURE_ALLOW_HTTP=true"),
        ("gs://", &[], "write it as gs://BUCKET/PATH"),
        ("gs://data", &[("GOOGLE_APPLICATION_CREDENTIALS", "/none.json")], "from GOOGLE_APPLICATION_CREDENTIALS"),
        ("gs://data", &[("GOOGLE_BASE_URL", "http://127.0.0.1:1")], "set GOOGLE_ALLOW_HTTP=true"),
    ] {
        let error = open_with(url, variables).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hidden"), "{url}: {error}");
    }
}

#[tokio::test]
async fn errors_do_not_show_a_shared_access_signature() {
    assert_signature_hidden("?sv=1&sig=hidden").await;
    assert_signature_hidden("sig=hidden&sv=1").await;
}

async fn assert_signature_hidden(token: &str) {
    let server = Server::http();
    let variables =
        [("AZURE_ENDPOINT", &*server.url), ("AZURE_ALLOW_HTTP", "true"), ("AZURE_STORAGE_SAS_TOKEN", token)];
    let store = open_with("az://data@firm", &variables).unwrap().store;
    server.refuse(4, "403 Forbidden", &[], "");
    let file = "file".into();
    let listed = object_store::ObjectStore::list_with_delimiter(&*store, None).await.map(drop);
    let written = store.put(&file, "text".into()).await.map(drop);
    for outcome in [listed, written, store.get(&file).await.map(drop), store.delete(&file).await] {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("403") && !error.contains("hidden"), "{error}");
    }
}
