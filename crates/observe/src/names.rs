//! The host names under which this machine's dashboard may be opened.

use std::fs;

/// This machine's host names in lower case: the configured name, its short form, and the short form with each of the
/// resolver's search domains.
pub(crate) fn local_host_names() -> Vec<String> {
    names_of(&starling_runtime::os::host_name(), &fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

fn names_of(host: &str, resolver: &str) -> Vec<String> {
    let host = host.trim().to_ascii_lowercase();
    let short = host.split('.').next().unwrap_or_default().to_owned();
    if short.is_empty() {
        return Vec::new();
    }
    let listed = resolver.lines().filter_map(|line| line.strip_prefix("search").or(line.strip_prefix("domain")));
    // `local` is the mDNS domain, which needs no DNS server.
    let domains = listed.flat_map(str::split_whitespace).chain(["local"]);
    let domains = domains.map(|domain| domain.trim_matches('.').to_ascii_lowercase());
    let mut names: Vec<String> =
        domains.filter(|domain| !domain.is_empty()).map(|domain| format!("{short}.{domain}")).collect();
    names.extend((host != short).then_some(host));
    names.push(short);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_its_name_with_and_without_a_domain() {
        let names = names_of("Alpha\n", "nameserver 10.12.0.1\nsearch Example.org lab.example.org.\n");
        assert_eq!(names, ["alpha.example.org", "alpha.lab.example.org", "alpha.local", "alpha"]);
    }

    #[test]
    fn a_machine_without_a_name_has_none() {
        assert_eq!(names_of("\n", "search example.org\n"), [""; 0]);
    }
}
