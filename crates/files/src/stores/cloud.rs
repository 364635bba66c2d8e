//! The three clouds, with their URL schemes and environment variables.

use crate::paths::is_azure;

/// A kind of store that needs credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cloud {
    S3,
    Gcs,
    Azure,
}

impl Cloud {
    pub(super) const ALL: [Cloud; 3] = [Cloud::S3, Cloud::Gcs, Cloud::Azure];

    pub(super) fn of_scheme(scheme: &str) -> Option<Cloud> {
        match scheme {
            "s3" | "s3a" => Some(Cloud::S3),
            "gs" | "gcs" => Some(Cloud::Gcs),
            _ => is_azure(scheme).then_some(Cloud::Azure),
        }
    }

    /// Its names in fsspec's configuration. The settings of a later one override those of an earlier one.
    pub(super) fn protocols(self) -> &'static [&'static str] {
        match self {
            Cloud::S3 => &["s3", "s3a"],
            Cloud::Gcs => &["gs", "gcs"],
            Cloud::Azure => &["abfs", "az", "abfss"],
        }
    }

    /// True if its stores, or the programs that get their credentials, read this environment variable.
    pub(super) fn reads_variable(self, name: &str) -> bool {
        let prefixes: &[&str] = match self {
            Cloud::S3 => &["AWS_"],
            Cloud::Gcs => &["GOOGLE_", "CLOUDSDK_CONFIG", "NO_GCE_CHECK", "STORAGE_EMULATOR_HOST"],
            Cloud::Azure => &["AZURE_", "IDENTITY_ENDPOINT"],
        };
        name == "HOME" || prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// True if this variable is part of an identity. Those of two identities must never be combined.
    pub(super) fn is_identity_variable(self, name: &str) -> bool {
        let parts: &[&str] = match self {
            Cloud::S3 => &["ACCESS_KEY", "_TOKEN", "PROFILE", "_ROLE_", "CREDENTIAL", "SKIP_SIGNATURE"],
            Cloud::Gcs => &["SERVICE_ACCOUNT", "CREDENTIALS", "SKIP_SIGNATURE"],
            Cloud::Azure => &["_KEY", "_TOKEN", "_ID", "_CLI", "CONNECTION_STRING", "_ANON", "SKIP_SIGNATURE"],
        };
        self.reads_variable(name) && parts.iter().any(|part| name.contains(part))
    }
}
