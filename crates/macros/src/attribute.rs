//! `#[task]`: registers a function as a task, and generates its `task(..)` call constructor.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote};
use syn::ext::IdentExt;
use syn::parse::Parser;
use syn::spanned::Spanned;
use syn::{
    Error, FnArg, GenericArgument, Item, ItemFn, LitBool, LitInt, LitStr, Pat, Path, PathArguments, Result, ReturnType,
    Type, parse_quote,
};

use crate::user_function;

/// The options in the attribute's parentheses.
struct TaskAttributeOptions {
    krate: Path,
    version: u32,
    json: bool,
    compares_body: bool,
    /// Overrides the module path in the task's name.
    module: Option<LitStr>,
}

pub(crate) fn expand(attributes: TokenStream, item: TokenStream) -> Result<TokenStream> {
    let options = parse_options(attributes)?;
    let function: ItemFn = match syn::parse2(item.clone()) {
        Ok(function) => function,
        // A valid item that is not a function: the parser's own error would be misleading.
        Err(_) if syn::parse2::<Item>(item.clone()).is_ok() => return Err(Error::new_spanned(item, NOT_A_FUNCTION)),
        Err(error) => return Err(error),
    };
    check(&function)?;
    let parameters = function.sig.inputs.iter().map(TaskParameter::of).collect::<Result<Vec<_>>>()?;
    Ok(generate(&options, &function, &parameters))
}

const NOT_A_FUNCTION: &str = "a task must be a function outside of any `impl` or `trait`";

fn parse_options(attributes: TokenStream) -> Result<TaskAttributeOptions> {
    let krate = parse_quote!(::starling);
    let mut options = TaskAttributeOptions { krate, version: 0, json: true, compares_body: true, module: None };
    let parser = syn::meta::parser(|meta| {
        if meta.path.is_ident("crate") {
            options.krate = meta.value()?.call(Path::parse_mod_style)?;
        } else if meta.path.is_ident("version") {
            options.version = meta.value()?.parse::<LitInt>()?.base10_parse()?;
        } else if meta.path.is_ident("json") {
            options.json = meta.value()?.parse::<LitBool>()?.value;
        } else if meta.path.is_ident("compare_body") {
            options.compares_body = meta.value()?.parse::<LitBool>()?.value;
        } else if meta.path.is_ident("module") {
            options.module = Some(meta.value()?.parse()?);
        } else {
            return Err(meta.error(
                "a task takes `version = NUMBER`, `compare_body = false`, `json = false`, `module = \"PATH\"` and \
                 `crate = PATH`",
            ));
        }
        Ok(())
    });
    parser.parse2(attributes)?;
    Ok(options)
}

fn check(function: &ItemFn) -> Result<()> {
    let signature = &function.sig;
    if !signature.generics.params.is_empty() || signature.generics.where_clause.is_some() {
        return Err(Error::new(signature.generics.span(), "a task cannot be generic: write one task for each type"));
    }
    if let Some(self_span) = span_of_self(function.to_token_stream()) {
        return Err(Error::new(
            self_span,
            "a task cannot use `Self`, since it must be outside of any `impl`: move it out and write the type's name",
        ));
    }
    if let syn::Safety::Unsafe(unsafety) = &signature.safety {
        return Err(Error::new(
            unsafety.span(),
            "a task cannot be unsafe, since workers call it without checking its conditions",
        ));
    }
    if let Some(variadic) = &signature.variadic {
        return Err(Error::new(variadic.span(), "a task cannot be variadic"));
    }
    Ok(())
}

/// Finds a use of `Self`, which is valid only in an `impl` or a `trait`. Ignores functions that contain such an item,
/// and `Self` in macro arguments, since those uses may be valid.
fn span_of_self(function: TokenStream) -> Option<Span> {
    let mut found = None;
    let mut is_macro_argument = false;
    for token in function {
        let self_use = match &token {
            TokenTree::Ident(word) if ["enum", "impl", "struct", "trait"].iter().any(|item| word == item) => {
                return None;
            }
            TokenTree::Ident(word) if word == "Self" => Some(word.span()),
            TokenTree::Group(group) if !is_macro_argument => span_of_self(group.stream()),
            _ => None,
        };
        is_macro_argument = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == '!');
        found = found.or(self_use);
    }
    found
}

/// How a stored, possibly shared value is passed to the function.
enum PassingMode {
    /// `T`: the value is moved, or cloned if it is shared.
    Owned,
    /// `Arc<T>`.
    Shared,
    /// `&T`.
    Borrowed,
    /// `&[T]` from a `Vec<T>`, `&str` from a `String`.
    Sliced,
}

struct TaskParameter {
    /// The parameter's name, or `_` for a pattern.
    name: String,
    /// The parameter's type as the source has it.
    written: String,
    /// The type of the value that a caller passes.
    data: Type,
    passing_mode: PassingMode,
}

impl TaskParameter {
    fn of(argument: &FnArg) -> Result<TaskParameter> {
        let typed = match argument {
            FnArg::Typed(typed) => typed,
            FnArg::Receiver(receiver) => {
                return Err(Error::new(
                    receiver.span(),
                    "a task must be outside of any `impl`: move the function out and pass `self` as an argument",
                ));
            }
        };
        let name = match &*typed.pat {
            Pat::Ident(name) => name.ident.unraw().to_string(),
            _ => "_".to_owned(),
        };
        let written = format_type(&typed.ty);
        let (data, passing_mode) = match &*typed.ty {
            Type::Reference(reference) if reference.mutability.is_some() => {
                return Err(Error::new(reference.span(), "a task cannot change its input: take it owned or by `&`"));
            }
            Type::Reference(reference) => match &*reference.elem {
                Type::Slice(slice) => {
                    let element = &slice.elem;
                    (parse_quote!(::std::vec::Vec<#element>), PassingMode::Sliced)
                }
                Type::Path(path) if path.path.is_ident("str") => {
                    (parse_quote!(::std::string::String), PassingMode::Sliced)
                }
                // A `&Path` parameter takes a `PathBuf`. Another type called `Path` is taken as it is.
                path if is_path(path) => {
                    (parse_quote!(<#path as ::std::borrow::ToOwned>::Owned), PassingMode::Borrowed)
                }
                data => (data.clone(), PassingMode::Borrowed),
            },
            ty => match arc_inner_type(ty) {
                Some(data) => (data, PassingMode::Shared),
                None => (ty.clone(), PassingMode::Owned),
            },
        };
        Ok(TaskParameter { name, written, data, passing_mode })
    }
}

/// Formats a type in conventional style, with spaces only between words and after commas.
fn format_type(ty: &Type) -> String {
    let text = quote!(#ty).to_string();
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut formatted = String::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let is_between_words = formatted.ends_with(is_word) && chars.peek().is_some_and(|&next| is_word(next));
        if c != ' ' || is_between_words || formatted.ends_with(',') {
            formatted.push(c);
        }
    }
    formatted
}

/// The `T` of a type `Arc<T>`.
fn arc_inner_type(ty: &Type) -> Option<Type> {
    let Type::Path(path) = ty else { return None };
    let last = path.path.segments.last()?;
    let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
    match (last.ident == "Arc", arguments.args.first()) {
        (true, Some(GenericArgument::Type(inner))) => Some(inner.clone()),
        _ => None,
    }
}

/// Returns whether the type is called `Path`.
fn is_path(ty: &Type) -> bool {
    let Type::Path(path) = ty else { return false };
    path.path.segments.last().is_some_and(|last| last.ident == "Path" && last.arguments.is_none())
}

fn is_result(ty: &Type) -> bool {
    matches!(ty, Type::Path(path) if path.path.segments.last().is_some_and(|last| last.ident == "Result"))
}

fn generate(options: &TaskAttributeOptions, function: &ItemFn, parameters: &[TaskParameter]) -> TokenStream {
    let krate = &options.krate;
    let version = options.version;
    let module = options.module.as_ref().map_or_else(|| quote!(::std::module_path!()), ToTokens::to_token_stream);
    let private = quote!(#krate::__private);
    let name = &function.sig.ident;
    let visibility = &function.vis;

    let mut types = String::new();
    for argument in &function.sig.inputs {
        if let FnArg::Typed(typed) = argument {
            let ty = &typed.ty;
            types += &format!("{},", quote!(#ty));
        }
    }
    let return_type: Type = match &function.sig.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, ty) => (**ty).clone(),
    };
    let signature = format!("({types}) -> {}", quote!(#return_type)).replace(' ', "");

    let names: Vec<_> = (0..parameters.len()).map(|index| format_ident!("argument_{index}")).collect();
    let data: Vec<_> = parameters.iter().map(|parameter| &parameter.data).collect();
    let index = 0..parameters.len();
    let call_arguments = parameters.iter().zip(&names).map(|(parameter, name)| match parameter.passing_mode {
        PassingMode::Owned => quote!(::std::sync::Arc::unwrap_or_clone(#name)),
        PassingMode::Shared => quote!(#name),
        PassingMode::Borrowed => quote!(&*#name),
        PassingMode::Sliced => quote!(&#name[..]),
    });
    let call_expr = quote!(#name(#(#call_arguments),*));
    let run = if function.sig.asyncness.is_some() { quote!(#private::block_on(#call_expr)) } else { call_expr };
    let (output, outcome) = if is_result(&return_type) {
        (quote!(<#return_type as #private::TaskResult>::Output), quote!(#private::TaskResult::into_outcome(#run)?))
    } else {
        (quote!(#return_type), run)
    };
    let json = if options.json {
        let parameters = parameters.iter().map(|TaskParameter { name, written, data, .. }| {
            quote!(#private::JsonParameter { name: #name, written: #written, encode: #private::encode_json::<#data> })
        });
        quote!(::std::option::Option::Some(#private::JsonEntry::new::<#output>(&[#(#parameters),*])))
    } else {
        quote!(::std::option::Option::None)
    };
    let body_hash = options.compares_body.then(|| user_function::body_hash(function));
    let user_function = user_function::register(krate, &quote!(DEF), body_hash);
    let doc = format!("Calls of the task [`{name}`](fn@{name}).");

    quote! {
        #function

        #[doc = #doc]
        #[allow(non_camel_case_types)]
        #visibility struct #name {}

        const _: () = {
            static DEF: #private::TaskDef = #private::TaskDef {
                name: ::std::concat!(#module, "::", ::std::stringify!(#name)),
                signature: #signature,
                version: #version,
                json: #json,
                entries: || #private::Entries {
                    call: ::std::sync::Arc::new(|args: &mut #private::TaskArgs| {
                        #[allow(unused_imports)]
                        use #private::{ExtractList as _, ExtractListShared as _, ExtractPlain as _};
                        #(let #names: ::std::sync::Arc<#data> = (&&&#private::Extract::<#data>::new()).extract(args, #index)?;)*
                        #[allow(clippy::let_unit_value)]
                        let output = #outcome;
                        ::std::result::Result::Ok(#private::Value::live::<#output>(output))
                    }),
                    items: ::std::option::Option::None,
                },
            };

            #private::inventory::submit! { #private::Linked(&DEF) }
            #user_function

            impl #name {
                /// Creates a call of the task, which can be submitted.
                #[allow(clippy::too_many_arguments)]
                #visibility fn task(#(#names: impl #private::IntoArg<#data>),*) -> #private::Call<#output> {
                    #private::Call::new(&DEF)#(.arg::<#data>(#names))*
                }
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_formatted_conventionally() {
        for text in ["u64", "&[i64]", "&str", "BTreeMap<String, Vec<u8>>", "&'static str", "(u8, dyn Any)", "[u8;16]"] {
            assert_eq!(format_type(&syn::parse_str(text).unwrap()), text);
        }
    }

    #[test]
    fn method_error_suggests_a_free_function() {
        let error = |item: &str| {
            let expanded = expand(quote!(), item.parse().unwrap());
            expanded.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert!(error("fn size(&self) -> u64 { 1 }").ends_with("pass `self` as an argument"));
        assert!(error("fn new() -> Self { made() }").contains("write the type's name"));
        assert!(error("fn size(n: u64) -> u64 { n.max(Self::LEAST) }").contains("write the type's name"));
        assert!(error("impl Table { fn size() {} }").contains("outside of any `impl`"));
        assert_eq!(error("fn size() -> u64 { struct Own; impl Own { fn new() -> Self { Own } } 1 }"), "");
        assert_eq!(error("fn size() -> usize { words!(Self).len() }"), "");
    }

    #[test]
    fn unknown_option_error_lists_the_valid_ones() {
        let function = quote!(
            fn f() {}
        );
        let error = expand(quote!(retries = 3), function.clone()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "a task takes `version = NUMBER`, `compare_body = false`, `json = false`, `module = \"PATH\"` and \
             `crate = PATH`"
        );
        let generated = |attributes| expand(attributes, function.clone()).unwrap().to_string();
        assert!(generated(quote!()).contains("JsonEntry"));
        assert!(!generated(quote!(json = false)).contains("JsonEntry"));
    }
}
