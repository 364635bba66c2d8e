//! Symbolization: resolves code addresses to function names.

use std::collections::HashMap;

use super::FRAMES_MAX;

/// The largest length of a name in bytes. Names of generic functions may have thousands.
const NAME_BYTES_MAX: usize = 256;
/// The name of a function that has none.
const UNKNOWN_NAME: &str = "(nameless)";
/// The name prefixes of the runtime's frames between the executor and a task's function.
const RUNTIME_PREFIXES: [&str; 3] =
    ["core::ops::function::", "starling_runtime::task::", "starling_runtime::executor::run::"];
/// A substring of the names of the wrappers that `#[task]` generates.
const MACRO_WRAPPER: &str = "::_::DEF::";

/// A cache of function names by address.
#[derive(Default)]
pub(super) struct SymbolCache(HashMap<u64, Vec<String>>);

impl SymbolCache {
    /// The frames of a stack, the outermost first. `calls` are its addresses, the innermost first.
    pub(super) fn frames(&mut self, calls: &[u64]) -> Vec<String> {
        let mut frames = Vec::new();
        for call in calls.iter().rev() {
            frames.extend_from_slice(self.0.entry(*call).or_insert_with(|| names_at(*call)));
        }
        let first_user_frame = frames.iter().position(|name| !is_runtime_frame(name)).unwrap_or(frames.len());
        frames.split_off(first_user_frame.max(frames.len().saturating_sub(FRAMES_MAX)))
    }
}

impl Drop for SymbolCache {
    fn drop(&mut self) {
        // The debug information of a large program takes much memory.
        backtrace::clear_symbol_cache();
    }
}

/// True for a runtime frame above the task's function.
fn is_runtime_frame(name: &str) -> bool {
    RUNTIME_PREFIXES.iter().any(|start| name.starts_with(start)) || name.contains(MACRO_WRAPPER)
}

/// False if the program was stripped of the names of its functions.
pub(super) fn has_symbols() -> bool {
    let address = has_symbols as *const () as usize;
    names_at(address as u64).iter().any(|name| name != UNKNOWN_NAME)
}

/// The names of the function at this address and of those that are inlined there, the outermost first.
fn names_at(address: u64) -> Vec<String> {
    let mut names = Vec::new();
    // The crate expects a return address, and looks up the byte before it.
    backtrace::resolve(std::ptr::without_provenance_mut(address as usize + 1), |symbol| {
        names.extend(symbol.name().map(|name| truncate_name(format!("{name:#}"))));
    });
    if names.is_empty() {
        names.push(UNKNOWN_NAME.to_owned());
    }
    names.reverse();
    names
}

fn truncate_name(mut name: String) -> String {
    if name.len() > NAME_BYTES_MAX {
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        name.push('…');
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_named_by_its_address() {
        let names = names_at(truncate_name as *const () as usize as u64);
        assert!(names[0].ends_with("symbols::truncate_name"), "{names:?}");
    }

    #[test]
    fn an_address_without_a_function_has_no_name() {
        assert_eq!(names_at(16), [UNKNOWN_NAME]);
    }

    #[test]
    fn runtime_frames_are_omitted() {
        let outer = ["core::ops::function::Fn::call", "my::_::DEF::{{closure}}::{{closure}}"];
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<String>>();
        let mut cache =
            SymbolCache(HashMap::from([(1, names(&outer)), (2, names(&["my::count", "core::ops::function::f"]))]));
        assert_eq!(cache.frames(&[2, 1]), ["my::count", "core::ops::function::f"]);
    }

    #[test]
    fn a_long_name_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_name("ä".repeat(200) + "b").chars().count(), NAME_BYTES_MAX / 2 + 1);
    }
}
