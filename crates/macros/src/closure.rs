//! `task!`: registers a closure as a task, and returns a typed handle to it.
//!
//! The generated code contains the closure twice. The copy that runs is in the registration, which is an item and
//! cannot see local variables. The other copy never runs; from it the compiler infers the handle's result type. The
//! captures are parameters of an outer closure, so that the body can use them like captured variables.
//!
//! A closure whose declared return type borrows from its item becomes a function instead: see
//! [`borrowed`](super::borrowed).

use proc_macro2::{Delimiter, Spacing, Span, TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::parse::{Parse, ParseStream};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::{Error, Expr, ExprClosure, Ident, LitStr, Pat, Path, Result, Token, Type, bracketed, parse_quote};

use crate::borrowed::{self, BorrowedOutput};
use crate::{unlisted, user_function};

mod keyword {
    syn::custom_keyword!(module);
}

/// The content of `task!( ... )`.
pub(crate) struct ClosureInput {
    krate: Path,
    /// Overrides the module path in the task's name, for built-in closures that have moved.
    module: Option<LitStr>,
    pub(crate) captures: Vec<Capture>,
    pub(crate) closure: ExprClosure,
}

/// A capture: `name: Type = value`, or `name: Type` for a clone of the variable `name`.
pub(crate) struct Capture {
    pub(crate) name: Ident,
    ty: Type,
    value: Expr,
}

impl Parse for ClosureInput {
    fn parse(input: ParseStream<'_>) -> Result<ClosureInput> {
        let mut krate: Path = parse_quote!(::starling);
        if input.peek(Token![crate]) && input.peek2(Token![=]) {
            input.parse::<Token![crate]>()?;
            input.parse::<Token![=]>()?;
            krate = input.call(Path::parse_mod_style)?;
            input.parse::<Token![,]>()?;
        }
        let mut module = None;
        if input.peek(keyword::module) && input.peek2(Token![=]) {
            input.parse::<keyword::module>()?;
            input.parse::<Token![=]>()?;
            module = Some(input.parse()?);
            input.parse::<Token![,]>()?;
        }
        let mut captures = Vec::new();
        if input.peek(syn::token::Bracket) {
            let list;
            bracketed!(list in input);
            captures = Punctuated::<Capture, Token![,]>::parse_terminated(&list)?.into_iter().collect();
        }
        let closure = match input.parse::<Expr>()? {
            Expr::Closure(closure) => closure,
            other => {
                return Err(Error::new(
                    other.span(),
                    "task! takes a closure, with its captures before it: task!([min: i64 = 3] |x: i64| x >= min)",
                ));
            }
        };
        input.parse::<Option<Token![,]>>()?;
        if !input.is_empty() {
            return Err(input.error("unexpected tokens after the closure"));
        }
        Ok(ClosureInput { krate, module, captures, closure })
    }
}

impl Parse for Capture {
    fn parse(input: ParseStream<'_>) -> Result<Capture> {
        let name: Ident = input.parse()?;
        if !input.peek(Token![:]) {
            return Err(Error::new(name.span(), "a capture needs its type: `name: Type` or `name: Type = value`"));
        }
        input.parse::<Token![:]>()?;
        let ty = input.parse()?;
        let value = match input.parse::<Option<Token![=]>>()? {
            Some(_) => input.parse()?,
            None => parse_quote!(::std::clone::Clone::clone(&#name)),
        };
        Ok(Capture { name, ty, value })
    }
}

/// A parameter of the closure.
pub(crate) struct ClosureParameter {
    pub(crate) ty: Type,
    /// True if the closure takes the parameter as `&ty`.
    pub(crate) by_ref: bool,
}

impl ClosureParameter {
    pub(crate) fn of(pattern: &Pat) -> Result<ClosureParameter> {
        let Pat::Type(typed) = pattern else {
            return Err(Error::new(pattern.span(), "a task's parameter needs its type: `|line: String| ..`"));
        };
        match &*typed.ty {
            Type::Reference(reference) if reference.mutability.is_some() => {
                Err(Error::new(reference.span(), "a task cannot change its input: take it owned or by `&`"))
            }
            Type::Reference(reference) => Ok(ClosureParameter { ty: (*reference.elem).clone(), by_ref: true }),
            ty => Ok(ClosureParameter { ty: ty.clone(), by_ref: false }),
        }
    }

    /// The type that stands for the parameter in the handle's type.
    fn marker(&self, private: &TokenStream) -> TokenStream {
        let ty = &self.ty;
        if self.by_ref { quote!(#private::items::Ref<#ty>) } else { quote!(#ty) }
    }

    /// The type of the value that a caller passes.
    fn data(&self) -> TokenStream {
        let ty = &self.ty;
        if self.by_ref { quote!(<#ty as ::std::borrow::ToOwned>::Owned) } else { quote!(#ty) }
    }

    /// The expression that converts the shared value into the closure's argument.
    fn argument_expr(&self, name: &Ident) -> TokenStream {
        let ty = &self.ty;
        if self.by_ref {
            quote!(::std::borrow::Borrow::<#ty>::borrow(&*#name))
        } else {
            quote!(::std::sync::Arc::unwrap_or_clone(#name))
        }
    }
}

pub(crate) fn expand(input: TokenStream) -> Result<TokenStream> {
    let mut input: ClosureInput = syn::parse2(input)?;
    check(&input.closure)?;
    unlisted::check(&input.closure, input.captures.iter().map(|capture| &capture.name))?;
    // The closure outlives the outer closure, whose parameters are its captures.
    input.closure.capture = Some(Token![move](Span::call_site()));
    let parameters = input.closure.inputs.iter().map(ClosureParameter::of).collect::<Result<Vec<_>>>()?;
    if parameters.len() > 5 {
        return Err(Error::new(input.closure.inputs[5].span(), "a task closure takes at most 5 parameters"));
    }
    let borrowed = borrowed::of(&input.closure, &parameters)?;
    Ok(generate(&input, &parameters, borrowed.as_ref()))
}

fn check(closure: &ExprClosure) -> Result<()> {
    if let Some(asyncness) = &closure.asyncness {
        return Err(Error::new(asyncness.span(), "a task closure cannot be async: write an `async fn` with `#[task]`"));
    }
    if let Some(lifetimes) = &closure.lifetimes {
        return Err(Error::new(lifetimes.span(), "a task closure cannot declare lifetimes"));
    }
    Ok(())
}

fn generate(input: &ClosureInput, parameters: &[ClosureParameter], borrowed: Option<&BorrowedOutput>) -> TokenStream {
    let ClosureInput { krate, module, captures, closure } = input;
    let private = quote!(#krate::__private);
    let capture_names: Vec<_> = captures.iter().map(|capture| &capture.name).collect();
    let capture_types: Vec<_> = captures.iter().map(|capture| &capture.ty).collect();
    let capture_values = captures.iter().map(|capture| &capture.value);
    let captures_type = quote!((#(#capture_types,)*));

    let signature = signature(input);
    // Rustc warns about unused captures and the like once, for this copy. The other copy allows all warnings.
    let make = match borrowed {
        None => quote!(let make = |(#(#capture_names,)*): #captures_type| #closure;),
        Some(borrowed) => borrowed.function(input, &captures_type, &parameters[0]),
    };

    let names: Vec<_> = (0..parameters.len()).map(|index| format_ident!("argument_{index}")).collect();
    let data: Vec<_> = parameters.iter().map(ClosureParameter::data).collect();
    let index = 1..=parameters.len();
    let call_arguments = parameters.iter().zip(&names).map(|(parameter, name)| parameter.argument_expr(name));
    let dummy_arguments: Vec<_> = parameters.iter().map(|_| quote!(#private::items::never())).collect();
    let markers = parameters.iter().map(|parameter| parameter.marker(&private));
    let (return_expr, result_witness, items) = match borrowed {
        None => (
            quote!(make(captures)(#(#call_arguments),*)),
            quote!((|(#(#capture_names,)*): #captures_type| #closure)(#private::items::never())(#(#dummy_arguments),*)),
            items(&private, &captures_type, parameters, &dummy_arguments),
        ),
        Some(borrowed) => (
            borrowed.return_expr(&private, call_arguments),
            borrowed.result_witness(&private),
            borrowed.items(&private, &captures_type, &parameters[0]),
        ),
    };

    let module = module.as_ref().map_or_else(|| quote!(::std::module_path!()), |module| quote!(#module));
    // The closure's id already depends on its body.
    let user_function = user_function::register(krate, &quote!(__TASK), None);

    quote! {{
        static __TASK: #private::TaskDef = #private::TaskDef {
            name: ::std::concat!(#module, "::{closure}:", ::std::line!(), ":", ::std::column!()),
            signature: #signature,
            version: 0,
            json: ::std::option::Option::None,
            entries: || {
                // This stays outside of the block below, since its traits would interfere with method calls in the
                // closure's body.
                #make
                {
                    #[allow(unused_imports)]
                    use #private::items::{
                        HasFilter as _, HasFlatMap as _, HasFold as _, HasKey as _, HasMap as _, HasOrder as _,
                        HasPartitions as _, HasReduce as _, HasRemove as _, HasTryMap as _, LacksFilter as _,
                        LacksFlatMap as _, LacksFold as _, LacksKey as _, LacksMap as _, LacksOrder as _,
                        LacksPartitions as _, LacksReduce as _, LacksRemove as _, LacksTryMap as _, OutcomeNone as _,
                        OutcomePlain as _, OutcomeResult as _,
                    };
                    #[allow(unused_imports)]
                    use #private::items::{
                        HasElementEquality as _, HasItemEquality as _, HasOutputEquality as _,
                        LacksElementEquality as _, LacksItemEquality as _, LacksOutputEquality as _,
                    };
                    #[allow(unused_imports)]
                    use #private::{ExtractList as _, ExtractListShared as _, ExtractPlain as _};
                    #private::Entries {
                        call: ::std::sync::Arc::new(move |args: &mut #private::TaskArgs| {
                            #[allow(clippy::let_unit_value)]
                            let captures = args.owned::<#captures_type>(0)?;
                            #(let #names: ::std::sync::Arc<#data> =
                                (&&&#private::Extract::<#data>::new()).extract(args, #index)?;)*
                            (&&&#private::items::Outcome::new(#return_expr)).output()
                        }),
                        items: ::std::option::Option::Some(#items),
                    }
                }
            },
        };
        #private::inventory::submit! { #private::Linked(&__TASK) }
        #user_function
        #[allow(warnings, clippy::all)]
        let handle = #private::items::TaskFn::<(#(#markers,)*), _>::new(
            &__TASK,
            { let captures: #captures_type = (#(#capture_values,)*); captures },
            || #result_witness,
        );
        handle
    }}
}

/// The expression for the closure's `ItemFns`, the per-item operations that it supports. A closure with several
/// parameters also supports `starmap`.
fn items(
    private: &TokenStream,
    captures_type: &TokenStream,
    parameters: &[ClosureParameter],
    dummy_arguments: &[TokenStream],
) -> TokenStream {
    match parameters {
        [item] => {
            let ty = &item.ty;
            let shape = if item.by_ref { quote!(by_ref) } else { quote!(by_value) };
            quote! {{
                let shape = #private::items::#shape::<#captures_type, #ty, _, _, _>(make);
                #private::items::ItemFns {
                    map: (&shape).map(),
                    filter: (&shape).filter(),
                    remove: (&shape).remove(),
                    flat_map: (&shape).flat_map(),
                    try_map: (&shape).try_map(),
                    partitions: (&shape).partitions(),
                    reduce: (&shape).reduce(),
                    key: (&shape).key(),
                    topk: (&shape).topk(),
                    equalities: [(&shape).output_equality(), (&shape).item_equality(), (&shape).element_equality()],
                    ..shape.base()
                }
            }}
        }
        [state, item] if !state.by_ref => {
            let (state, ty) = (&state.ty, &item.ty);
            let shape = if item.by_ref { quote!(fold_by_ref) } else { quote!(fold_by_value) };
            let starmap = starmap(private, captures_type, parameters);
            quote! {{
                let shape = #private::items::#shape::<#captures_type, #state, #ty, _, _, _>(make);
                #private::items::ItemFns { fold: (&shape).fold(), starmap: #starmap, ..shape.base() }
            }}
        }
        _ => {
            let plain =
                quote!(#private::items::ItemFns::plain(|| make(#private::items::never())(#(#dummy_arguments),*)));
            if parameters.is_empty() {
                return plain;
            }
            let starmap = starmap(private, captures_type, parameters);
            quote!(#private::items::ItemFns { starmap: #starmap, ..#plain })
        }
    }
}

/// The `map` operation for tuples: the parts of each tuple become the closure's arguments.
fn starmap(private: &TokenStream, captures_type: &TokenStream, parameters: &[ClosureParameter]) -> TokenStream {
    let names: Vec<_> = (0..parameters.len()).map(|index| format_ident!("part_{index}")).collect();
    let data: Vec<_> = parameters.iter().map(ClosureParameter::data).collect();
    let call_arguments = parameters.iter().zip(&names).map(|(parameter, name)| {
        let ty = &parameter.ty;
        if parameter.by_ref { quote!(::std::borrow::Borrow::<#ty>::borrow(&#name)) } else { quote!(#name) }
    });
    quote! {{
        let shape = #private::items::by_value::<#captures_type, (#(#data,)*), _, _, _>(move |captures: #captures_type| {
            let closure = make(captures);
            move |(#(#names,)*): (#(#data,)*)| closure(#(#call_arguments),*)
        });
        (&shape).map()
    }}
}

/// The signature shown in task lists, with a digest of the body, so that nodes with different closures do not mix.
fn signature(input: &ClosureInput) -> String {
    let parameters = &input.closure.inputs;
    let output = &input.closure.output;
    let body = &input.closure.body;
    let mut text = String::new();
    if !input.captures.is_empty() {
        let captures: Vec<_> = input
            .captures
            .iter()
            .map(|capture| {
                let (name, ty) = (&capture.name, &capture.ty);
                format_tokens(quote!(#name: #ty))
            })
            .collect();
        text += &format!("[{}]", captures.join(","));
    }
    text += &format!("|{}|{}", format_tokens(quote!(#parameters)), format_tokens(quote!(#output)));
    format!("{text}#{:08x}", digest(&format_tokens(quote!(#body))))
}

/// Formats tokens on one line, independent of the source layout. Literals are unchanged, and a space appears only
/// where two tokens would otherwise merge.
pub(crate) fn format_tokens(tokens: TokenStream) -> String {
    let mut text = String::new();
    let mut previous = None;
    for token in tokens {
        let needs_space = match (&previous, &token) {
            (Some(TokenTree::Punct(one)), TokenTree::Punct(_)) => one.spacing() == Spacing::Alone,
            (Some(TokenTree::Ident(_) | TokenTree::Literal(_)), TokenTree::Ident(_) | TokenTree::Literal(_)) => true,
            _ => false,
        };
        if needs_space {
            text.push(' ');
        }
        match &token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    // An invisible group from a macro expansion, which binds like parentheses.
                    Delimiter::None => ("\u{27e8}", "\u{27e9}"),
                };
                text += open;
                text += &format_tokens(group.stream());
                text += close;
            }
            other => text += &other.to_string(),
        }
        previous = Some(token);
    }
    text
}

/// A 32-bit FNV-1a hash, which is the same in every build of the same source.
fn digest(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(input: TokenStream) -> String {
        expand(input).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn invalid_closures_get_actionable_errors() {
        assert!(error(quote!(parse)).starts_with("task! takes a closure"));
        assert!(error(quote!(|line| line)).starts_with("a task's parameter needs its type"));
        assert!(error(quote!(|line: &mut String| ())).starts_with("a task cannot change its input"));
        assert!(error(quote!(async |line: String| line)).starts_with("a task closure cannot be async"));
        assert!(error(quote!([min] |n: u8| n > min)).starts_with("a capture needs its type"));
        assert!(error(quote!(|n: u8| n > min)).starts_with("the variable `min` is not sent to the workers"));
        assert!(
            error(quote!(|a: u8, b: u8, c: u8, d: u8, e: u8, f: u8| ())).starts_with("a task closure takes at most 5")
        );
    }

    #[test]
    fn signature_depends_on_body_but_not_on_layout() {
        let of = |tokens| signature(&syn::parse2(tokens).unwrap());
        let one = of(quote!([min: i64 = 3] |n: &i64| *n > min));
        assert!(one.starts_with("[min:i64]|n: &i64|#"), "{one}");
        assert_eq!(one, of("[ min : i64=4 ]\n|n: & i64|   *n>min".parse().unwrap()));
        assert_ne!(one, of(quote!([min: i64 = 3] |n: &i64| *n >= min)));
        for (one, other) in [
            ("|s: &str| s.split(' ').count()", r"|s: &str| s.split('\t').count()"),
            (r#"|s: &str| s.split("a b").count()"#, r#"|s: &str| s.split("ab").count()"#),
            (r#"|s: &str| format!("{s} ")"#, r#"|s: &str| format!("{s}")"#),
            ("|a: bool| a & &b()", "|a: bool| a && b()"),
            ("|a: u8| m!(a b)", "|a: u8| m!(ab)"),
            ("|a: u8| m!(a (b) c)", "|a: u8| m!(a (b c))"),
        ] {
            assert_ne!(of(one.parse().unwrap()), of(other.parse().unwrap()), "{one}");
        }
    }
}
