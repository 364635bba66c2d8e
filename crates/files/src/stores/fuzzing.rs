//! A fuzz target for the parser of AWS profile files.

use starling_testing::fuzzing::decoder;

use super::aws_profile::parse_section;

decoder!(
    profile_sections,
    "text",
    [
        "\u{feff}[default]\r\nRegion = eu-west-1\n# note\ns3 =\n  endpoint_url = http://localhost\n[other]\na = b\n",
        "[profile \"a\"] ; note\nservices = local\n",
    ]
);

fn profile_sections(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for title in ["default", "profile a"] {
        let section = parse_section(&text, title).unwrap_or_default();
        assert!(section.values().all(|value| !value.is_empty() && text.contains(value.as_str())));
    }
}
