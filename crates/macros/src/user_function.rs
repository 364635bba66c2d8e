//! Registers a task or closure as the user's, so that the scheduler can run it with the code of its client.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{ItemFn, Path};

use crate::closure::format_tokens;

/// The item that registers the `TaskDef` named `def`. Starling's own crates reach the runtime directly, so their tasks
/// are recognized by that path. They stay unregistered, and may run on any build.
pub(crate) fn register(krate: &Path, def: &TokenStream, body_hash: Option<u64>) -> TokenStream {
    if krate.is_ident("starling_runtime") {
        return TokenStream::new();
    }
    let body = match body_hash {
        Some(hash) => quote!(::std::option::Option::Some(#hash)),
        None => quote!(::std::option::Option::None),
    };
    quote!(#krate::__private::inventory::submit! { #krate::__private::UserFunction { def: &#def, body: #body } })
}

/// A 64-bit FNV-1a hash of a function's body and parameters. It ignores comments and white space. The parameters count
/// because exchanging two of their names changes the meaning of the body.
pub(crate) fn body_hash(function: &ItemFn) -> u64 {
    let (parameters, body) = (function.sig.inputs.iter(), &function.block);
    let text = format_tokens(quote!((#(#parameters),*) #body));
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(source: &str) -> u64 {
        body_hash(&syn::parse_str(source).unwrap())
    }

    #[test]
    fn the_hash_ignores_layout_comments_and_visibility() {
        let reformatted = "/// Subtracts.\npub fn f(\n a: i8,\n b: i8,\n) -> i8 {\n // The difference.\n a-b\n}";
        assert_eq!(hash("fn f(a: i8, b: i8) -> i8 { a - b }"), hash(reformatted));
    }

    #[test]
    fn the_hash_follows_the_body_and_the_names_of_parameters() {
        let original = hash("fn f(a: i8, b: i8) -> i8 { a - b }");
        assert_ne!(original, hash("fn f(a: i8, b: i8) -> i8 { a + b }"));
        assert_ne!(original, hash("fn f(b: i8, a: i8) -> i8 { a - b }"));
    }

    /// Another hash for the same source would make a rolling upgrade refuse every task.
    #[test]
    fn the_hash_is_the_same_in_every_release() {
        assert_eq!(hash("fn f(x: u64) -> u64 { x * x }"), 0x493a_ba8a_b341_5ee7);
    }

    #[test]
    fn built_in_tasks_are_not_registered() {
        assert!(register(&syn::parse_quote!(starling_runtime), &quote!(DEF), Some(1)).is_empty());
        assert!(!register(&syn::parse_quote!(::starling), &quote!(DEF), Some(1)).is_empty());
    }
}
