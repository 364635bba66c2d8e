//! Paths, patterns and URLs of files.

use starling_client::SecretRef;

/// One or several files: paths, patterns with `*`, `?`, `[..]` or `**`, and URLs.
///
/// Each worker must have the files under these paths. A relative path starts from the client's working directory.
/// `http://` and `https://` URLs name one file each. `s3://BUCKET/KEY`, `gs://BUCKET/KEY`, `az://CONTAINER/PATH`,
/// `abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH` and `hdfs://NAMENODE:PORT/PATH` may be patterns. For them each
/// node's environment names the server and the keys (`AWS_*`, `GOOGLE_*`, `AZURE_*`; `HADOOP_CONF_DIR` for a name
/// service or `hdfs:///PATH`). URLs need the feature `object-store`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paths(#[doc(hidden)] pub Vec<String>);

impl Paths {
    fn of<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> Paths {
        let name = |name: S| if is_url(name.as_ref()) { canonical_url(name.as_ref()) } else { absolute(name.as_ref()) };
        Paths(names.into_iter().map(name).collect())
    }
}

impl From<&str> for Paths {
    fn from(name: &str) -> Paths {
        Paths::of([name])
    }
}

impl From<&String> for Paths {
    fn from(name: &String) -> Paths {
        Paths::of([name])
    }
}

impl From<String> for Paths {
    fn from(name: String) -> Paths {
        Paths::of([name])
    }
}

impl<S: AsRef<str>> From<&[S]> for Paths {
    fn from(names: &[S]) -> Paths {
        Paths::of(names)
    }
}

impl<S: AsRef<str>> From<Vec<S>> for Paths {
    fn from(names: Vec<S>) -> Paths {
        Paths::of(names)
    }
}

impl<S: AsRef<str>, const N: usize> From<[S; N]> for Paths {
    fn from(names: [S; N]) -> Paths {
        Paths::of(names)
    }
}

/// The absolute path or pattern, since workers have other working directories than the client.
pub fn absolute(pattern: &str) -> String {
    let path = std::path::absolute(pattern).ok();
    path.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_else(|| pattern.to_owned())
}

/// Returns true for a URL, and false for a path.
pub fn is_url(name: &str) -> bool {
    name.split_once("://").is_some_and(|(scheme, _)| {
        !scheme.is_empty()
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))
    })
}

/// Redacts a URL: removes its user and query, which may be secret.
pub fn shown_url(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://").filter(|_| is_url(url)) else { return url.to_owned() };
    // In the key of an object in a store `?` and `#` have no special meaning.
    let is_http = matches!(scheme, "http" | "https");
    let rest = if is_http { rest.split(['?', '#']).next().unwrap_or_default() } else { rest };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    format!("{}://{}{path}", split_scheme(scheme).0, without_user(scheme, host))
}

/// Splits a scheme such as `s3+REFERENCE` into the store's scheme and the reference to a client's settings.
pub fn split_scheme(scheme: &str) -> (&str, Option<SecretRef>) {
    let split = scheme.split_once('+').and_then(|(base, rest)| Some((base, Some(SecretRef::parse(rest)?))));
    split.unwrap_or((scheme, None))
}

/// Removes the references to clients' settings from the URLs in a text, since they mean nothing to a reader.
pub fn without_references(text: &str) -> String {
    let strip = |part| match str::rsplit_once(part, '+') {
        Some((before, reference)) if SecretRef::parse(reference).is_some() => before,
        _ => part,
    };
    text.split("://").map(strip).collect::<Vec<_>>().join("://")
}

/// Rewrites adlfs's `abfs://ACCOUNT.dfs.core.windows.net/CONTAINER/PATH`, so that the authority identifies the store.
/// Other locations stay as they are.
pub fn canonical_url(location: &str) -> String {
    let rewrite = || {
        let (scheme, rest) = location.split_once("://").filter(|(scheme, _)| is_azure(scheme))?;
        let (host, rest) = rest.split_once('/').filter(|(host, _)| host.contains(".dfs.") && !host.contains('@'))?;
        let (container, path) = rest.split_once('/').unwrap_or((rest, ""));
        Some(format!("{scheme}://{container}@{host}/{path}"))
    };
    rewrite().unwrap_or_else(|| location.to_owned())
}

/// The part of a URL's authority that identifies the store. Azure has the container in the place of a user, so it
/// stays.
pub fn without_user<'a>(scheme: &str, authority: &'a str) -> &'a str {
    match authority.rsplit_once('@') {
        Some((user, host)) if !is_azure(scheme) || user.contains([':', '@']) => host,
        _ => authority,
    }
}

pub(crate) fn is_azure(scheme: &str) -> bool {
    matches!(split_scheme(scheme).0, "az" | "abfs" | "abfss")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_to_settings_are_not_shown() {
        let url = format!("abfs+{}://data@firm/a+b", "0f".repeat(SecretRef::DIGITS / 2));
        assert_eq!(shown_url(&url), "abfs://data@firm/a+b");
        assert_eq!(without_references(&format!("{url} and git+ssh://c")), "abfs://data@firm/a+b and git+ssh://c");
    }

    #[test]
    fn url_secrets_are_redacted() {
        assert_eq!(shown_url("https://me:pass@host:1/a/b?sig=x#y"), "https://host:1/a/b");
        assert_eq!(shown_url("http://host?sig=x"), "http://host");
        assert_eq!(shown_url("s3://bucket/a?/b#1"), "s3://bucket/a?/b#1");
        assert_eq!(shown_url("abfss://data@firm/a"), "abfss://data@firm/a");
        assert_eq!(shown_url("abfss://data:key@firm/a"), "abfss://firm/a");
        assert_eq!(shown_url("/a/b?c#d"), "/a/b?c#d");
        assert!(!is_url("/a/b://c") && is_url("s3://b/c"));
    }
}
