//! The settings of stores that belong to one client or table, and not to a node.
//!
//! They stay in the client as a secret. A location refers to them in its scheme, as in `s3+REFERENCE://bucket/key`, so
//! every plan and task that has the URL has the reference, and each set of settings gets stores of its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_client::{Cluster, CurrentNode, SecretRef};

use super::cloud::Cloud;
use super::connection::io_runtime;
use super::s3::{CUSTOMER_KEY, ENCRYPTION};
use super::storage_options::{StorageOptions, apply, read_fsspec_config, refuse_ignored_encryption};
use super::variables::{CLIENT_SETTINGS, Variables, environment, is_store_variable};

/// What a program has to say about stores at the time of a query. There is no `Debug`, since it is secret.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientEnvironment {
    /// Its environment variables.
    variables: BTreeMap<String, String>,
    /// fsspec's configuration by protocol, if the program has imported it.
    fsspec: BTreeMap<String, StorageOptions>,
}

/// What workers fetch. Each field overrides the node's own settings, and the fields before it.
#[derive(Default, Serialize, Deserialize)]
struct Overrides {
    /// An empty value removes a variable.
    variables: BTreeMap<String, String>,
    replaces_identity: bool,
    fsspec: StorageOptions,
    options: StorageOptions,
}

impl Overrides {
    fn is_empty(&self) -> bool {
        self.variables.is_empty() && self.fsspec.is_empty() && self.options.is_empty()
    }
}

impl ClientEnvironment {
    /// True if the program has settings of its own for some cloud.
    pub fn has_overrides(&self) -> bool {
        let initial = Variables::new(&environment());
        Cloud::ALL.into_iter().any(|cloud| !self.overrides(cloud, &StorageOptions::new(), &initial).is_empty())
    }

    /// Adds a reference to the client's settings to a cloud's URL. Returns the location as it is if there are none.
    /// `options` are those of one file system, or a dict of such options for each protocol.
    ///
    /// # Errors
    /// An option is not supported.
    pub fn attach(&self, cluster: &Cluster, location: &str, options: &StorageOptions) -> Result<String, String> {
        let (scheme, rest) = location.split_once("://").unwrap_or_default();
        // The parser of URLs accepts these spellings too.
        let scheme = scheme.trim_start().to_ascii_lowercase();
        let Some(cloud) = Cloud::of_scheme(&scheme) else { return Ok(location.to_owned()) };
        let overrides = self.overrides(cloud, options, &Variables::new(&environment()));
        let unsupported = apply(cloud, &overrides.options, &mut Variables::new(&[]));
        if !unsupported.is_empty() {
            return Err(format!(
                "storage_options has {}, which the SQL engine does not support for {scheme}:// URLs, or not with \
                 that value: leave it out, or read the files with dask.dataframe",
                unsupported.join(", ")
            ));
        }
        refuse_ignored_encryption(&apply(cloud, &overrides.fsspec, &mut Variables::new(&[])))?;
        if overrides.is_empty() {
            return Ok(location.to_owned());
        }
        let secret = serde_json::to_string(&overrides).map_err(|error| error.to_string())?;
        Ok(format!("{scheme}+{}://{rest}", SecretRef::offer(cluster, secret)))
    }

    /// `initial` is the environment that this process has inherited from the program.
    fn overrides(&self, cloud: Cloud, options: &StorageOptions, initial: &Variables) -> Overrides {
        let current = self.variables.iter().filter(|(name, _)| is_store_variable(name));
        let current = Variables::new(&current.map(|(name, value)| (name.clone(), value.clone())).collect::<Vec<_>>());
        let names = current.iter().chain(initial.iter()).map(|(name, _)| name).filter(|it| cloud.reads_variable(it));
        let is_changed = |name: &str| current.get(name) != initial.get(name);
        let replaces_identity = names.clone().any(|name| is_changed(name) && cloud.is_identity_variable(name));
        // A new identity comes with its region and endpoint. Paths in the client's home may not exist elsewhere.
        let names = names.filter(|name| is_changed(name) || replaces_identity && *name != "HOME");
        let mut variables: BTreeMap<String, String> =
            names.map(|name| (name.to_owned(), current.get(name).unwrap_or_default().to_owned())).collect();
        // Workers of protocol 15 ignore a customer's key unless the kind of encryption asks for one.
        if variables.get(CUSTOMER_KEY).is_some_and(|key| !key.is_empty()) {
            variables.insert(ENCRYPTION.to_owned(), current.get(ENCRYPTION).unwrap_or("sse-c").to_owned());
        }

        let mut fsspec = read_fsspec_config(cloud, &current);
        fsspec.extend(
            cloud
                .protocols()
                .iter()
                .filter_map(|protocol| self.fsspec.get(*protocol))
                .flatten()
                .map(|(name, value)| (name.clone(), value.clone())),
        );
        let mut common = options.clone();
        common.retain(|name, value| !(value.is_object() && Cloud::of_scheme(name).is_some()));
        for protocol in cloud.protocols() {
            common.extend(options.get(*protocol).and_then(|value| value.as_object().cloned()).unwrap_or_default());
        }
        Overrides { variables, replaces_identity, fsspec, options: common }
    }
}

/// The variables for a store: those of the node, overridden by fsspec's configuration and by the client's settings.
/// Blocks while these are fetched.
pub(super) fn resolve(
    cloud: Cloud,
    reference: Option<SecretRef>,
    environment: &[(String, String)],
) -> Result<Variables, String> {
    let overrides = reference.map(fetch).transpose()?.unwrap_or_default();
    let mut variables = Variables::new(environment);
    variables.follow_host(|_| true);
    let mut options = read_fsspec_config(cloud, &variables);
    if overrides.replaces_identity {
        variables.remove_identity(cloud);
    }
    for (name, value) in &overrides.variables {
        variables.set(name, Some(value.as_str()).filter(|value| !value.is_empty()));
    }
    options.extend(overrides.fsspec);
    options.extend(overrides.options);
    let unsupported = apply(cloud, &options, &mut variables);
    refuse_ignored_encryption(&unsupported)?;
    for name in unsupported {
        tracing::warn!("fsspec's configuration has {name}, which the SQL engine does not support, and ignores");
    }
    variables.set(CLIENT_SETTINGS, reference.map(|_| "true"));
    Ok(variables)
}

fn fetch(reference: SecretRef) -> Result<Overrides, String> {
    let gone = |reason: &dyn std::fmt::Display| {
        format!("its credentials are those of a client that {reason}; name the table again in a new query")
    };
    let secret = match (reference.local(), CurrentNode::get()) {
        (None, Some(node)) => {
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            let runtime = io_runtime().map_err(|error| error.to_string())?;
            runtime.spawn(async move { sender.send(reference.fetch(node.mesh()).await).is_ok() });
            let answer = receiver.recv().map_err(|error| error.to_string())?;
            answer.map_err(|error| gone(&format_args!("cannot be reached ({error})")))?
        }
        (secret, _) => secret,
    };
    let secret = secret.ok_or_else(|| gone(&"no longer has them"))?;
    serde_json::from_str(&secret).map_err(|_| gone(&"has another release"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overrides(initial: &[(&str, &str)], current: &[(&str, &str)]) -> Vec<String> {
        let owned = |pairs: &[(&str, &str)]| pairs.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect();
        let (initial, current): (Vec<_>, Vec<_>) = (owned(initial), owned(current));
        let client = ClientEnvironment { variables: current.into_iter().collect(), fsspec: BTreeMap::new() };
        let overrides = client.overrides(Cloud::S3, &StorageOptions::new(), &Variables::new(&initial));
        overrides.variables.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn a_customers_key_is_sent_with_its_kind_of_encryption() {
        let key = (CUSTOMER_KEY, "k");
        assert_eq!(overrides(&[], &[key]), ["AWS_SERVER_SIDE_ENCRYPTION=sse-c", "AWS_SSE_CUSTOMER_KEY_BASE64=k"]);
        assert_eq!(overrides(&[key], &[]), ["AWS_SSE_CUSTOMER_KEY_BASE64="]);
    }

    #[test]
    fn keys_leave_the_client_only_if_the_program_has_changed_its_identity() {
        let (id, secret, region) = (("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_REGION", "r"));
        assert!(overrides(&[id, secret], &[id, secret, ("AZURE_STORAGE_KEY", "k"), ("OTHER", "x")]).is_empty());
        assert_eq!(overrides(&[id, secret], &[id, secret, region]), ["AWS_REGION=r"]);
        assert_eq!(
            overrides(&[("AWS_PROFILE", "p"), region], &[id, secret, region]),
            ["AWS_ACCESS_KEY_ID=a", "AWS_PROFILE=", "AWS_REGION=r", "AWS_SECRET_ACCESS_KEY=s"]
        );
    }
}
