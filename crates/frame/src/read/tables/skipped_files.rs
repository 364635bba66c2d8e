//! Refuses to leave out files that seem to belong to a table, such as the rotated log `app.json.1`.

use datafusion::common::plan_datafusion_err;
use datafusion::error::Result;
use starling_frame_common::SkippedDataFiles;

use super::error::abbreviate_names;
use super::options::FormatOptions;

/// The option that lifts the refusal.
pub(super) const IGNORE_OPTION: &str = "format.ignore_other_extensions";

/// The treatment of a file whose name contains the table's extension, but does not end in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OtherExtensions {
    Refuse,
    Ignore,
}

impl OtherExtensions {
    pub(super) fn of(options: &FormatOptions) -> Result<OtherExtensions> {
        match options.get(IGNORE_OPTION).map(|value| value.to_ascii_lowercase()).as_deref() {
            None | Some("false") => Ok(OtherExtensions::Refuse),
            Some("true") => Ok(OtherExtensions::Ignore),
            Some(value) => {
                Err(plan_datafusion_err!("the option ignore_other_extensions is {value:?}; it may be true or false"))
            }
        }
    }
}

/// The options without [`IGNORE_OPTION`], which the readers of formats do not know.
pub(super) fn without_ignore_option(options: &FormatOptions) -> FormatOptions {
    let mut options = options.clone();
    options.remove(IGNORE_OPTION);
    options
}

/// Fails if the name of a skipped file contains one of the table's extensions, in any case.
pub(crate) fn check_skipped_files<'a>(
    location: &str,
    skipped: impl Iterator<Item = &'a str>,
    extensions: &[&str],
) -> Result<(), SkippedDataFiles> {
    let extensions: Vec<String> =
        extensions.iter().map(|extension| format!(".{}", extension.trim_start_matches('.').to_lowercase())).collect();
    let has_extension = |name: &&str| {
        let name = name.to_lowercase();
        extensions.iter().any(|extension| name.contains(extension))
    };
    let names: Vec<String> = skipped.filter(has_extension).map(str::to_owned).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(SkippedDataFiles { location: location.to_owned(), files: abbreviate_names(&names) })
}
