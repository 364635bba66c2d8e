//! Closures whose declared return type borrows from their item: `-> &V`, or `-> impl Iterator<Item = &V>`.
//!
//! Lifetime elision ties the result to the argument for functions but not for closures. So such a closure is rewritten
//! as a function that takes its captures and its item by reference. Detection is syntactic, since a macro has no type
//! information.

use proc_macro2::{Ident, Punct, Spacing, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::spanned::Spanned;
use syn::{
    Error, Expr, ExprClosure, GenericArgument, Pat, PathArguments, Result, ReturnType, Type, TypeImplTrait,
    TypeParamBound, TypeReference,
};

use crate::closure::{ClosureInput, ClosureParameter};

/// The kind of a closure's result that borrows from its item.
pub(crate) enum BorrowedOutput {
    /// A reference to a part of the item: `&V`.
    Single(Type),
    /// An iterator over such references. The first field is the iterator's type as written.
    Iterator(TypeImplTrait, Type),
}

/// Classifies the closure's declared return type; `None` if it does not borrow.
pub(crate) fn of(closure: &ExprClosure, parameters: &[ClosureParameter]) -> Result<Option<BorrowedOutput>> {
    let ReturnType::Type(_, output) = &closure.output else { return Ok(None) };
    let borrowed = match &**output {
        Type::Reference(reference) if is_elided(reference) => BorrowedOutput::Single((*reference.elem).clone()),
        Type::ImplTrait(iterator) => {
            let item = iterator.bounds.iter().find_map(iterator_item_type).ok_or_else(|| {
                let help =
                    "a task closure can return `impl Iterator<Item = &T>`, or a collection of owned values: `Vec<T>`";
                Error::new(output.span(), help)
            })?;
            BorrowedOutput::Iterator(iterator.clone(), item)
        }
        _ => return Ok(None),
    };
    match parameters {
        [item] if item.by_ref => Ok(Some(borrowed)),
        _ => Err(Error::new(output.span(), "a closure whose result borrows has one parameter: `|item: &T| -> &U ..`")),
    }
}

fn is_elided(reference: &TypeReference) -> bool {
    reference.mutability.is_none() && reference.lifetime.as_ref().is_none_or(|lifetime| lifetime.ident == "_")
}

/// The `V` of a bound `Iterator<Item = &V>`.
fn iterator_item_type(bound: &TypeParamBound) -> Option<Type> {
    let TypeParamBound::Trait(bound) = bound else { return None };
    let PathArguments::AngleBracketed(arguments) = &bound.path.segments.last()?.arguments else { return None };
    arguments.args.iter().find_map(|argument| match argument {
        GenericArgument::AssocType(item) if item.ident == "Item" => match &item.ty {
            Type::Reference(reference) if is_elided(reference) => Some((*reference.elem).clone()),
            _ => None,
        },
        _ => None,
    })
}

impl BorrowedOutput {
    /// The function that replaces the closure.
    pub(crate) fn function(
        &self,
        input: &ClosureInput,
        captures_type: &TokenStream,
        item: &ClosureParameter,
    ) -> TokenStream {
        let names: Vec<_> = input.captures.iter().map(|capture| &capture.name).collect();
        let ty = &item.ty;
        let pattern = match &input.closure.inputs[0] {
            Pat::Type(typed) => &typed.pat,
            pattern => pattern,
        };
        let output = match self {
            BorrowedOutput::Single(referent) => quote!(&'item #referent),
            BorrowedOutput::Iterator(iterator, _) => {
                let iterator = with_lifetimes(iterator.to_token_stream());
                quote!(#iterator + 'item)
            }
        };
        // The body's own braces would be redundant inside the function's braces.
        let body = match &*input.closure.body {
            Expr::Block(block) if block.label.is_none() && block.attrs.is_empty() => {
                let statements = &block.block.stmts;
                quote!(#(#statements)*)
            }
            body => body.to_token_stream(),
        };
        let destructure = (!names.is_empty()).then(|| quote!(let (#(#names,)*) = captures;));
        quote! {
            #[allow(unused_variables, clippy::needless_lifetimes, clippy::extra_unused_lifetimes)]
            fn lend<'item>(captures: &'item #captures_type, #pattern: &'item #ty) -> #output {
                #destructure
                #body
            }
        }
    }

    /// The result of the closure when it runs as an ordinary task.
    pub(crate) fn return_expr(
        &self,
        private: &TokenStream,
        call_arguments: impl Iterator<Item = TokenStream>,
    ) -> TokenStream {
        match self {
            BorrowedOutput::Single(_) => {
                quote!(::std::borrow::ToOwned::to_owned(lend(&captures, #(#call_arguments),*)))
            }
            BorrowedOutput::Iterator(..) => quote!(#private::items::NoOutput::of(captures)),
        }
    }

    /// A never-evaluated expression from which the handle's result type is inferred.
    pub(crate) fn result_witness(&self, private: &TokenStream) -> TokenStream {
        match self {
            BorrowedOutput::Single(referent) => {
                quote!(#private::items::never::<<#referent as ::std::borrow::ToOwned>::Owned>())
            }
            BorrowedOutput::Iterator(_, referent) => {
                quote!(#private::items::never::<#private::items::Lends<#referent>>())
            }
        }
    }

    /// The expression for the closure's `ItemFns`.
    pub(crate) fn items(
        &self,
        private: &TokenStream,
        captures_type: &TokenStream,
        item: &ClosureParameter,
    ) -> TokenStream {
        let ty = &item.ty;
        match self {
            BorrowedOutput::Single(referent) => quote! {{
                let shape = #private::items::lends_one::<#captures_type, #ty, #referent, _>(lend);
                #private::items::ItemFns {
                    map: (&shape).map(),
                    key: (&shape).key(),
                    topk: (&shape).topk(),
                    equalities: [(&shape).output_equality(), ::std::option::Option::None, ::std::option::Option::None],
                    ..shape.base()
                }
            }},
            BorrowedOutput::Iterator(_, referent) => quote! {{
                let shape = #private::items::lends_many::<#captures_type, #ty, #referent, _>(lend);
                #private::items::ItemFns { flat_map: (&shape).flat_map(), ..shape.base() }
            }},
        }
    }
}

/// Adds the item's lifetime to every reference without one.
fn with_lifetimes(tokens: TokenStream) -> TokenStream {
    let quote = || TokenTree::from(Punct::new('\'', Spacing::Joint));
    let item = || TokenTree::from(Ident::new("item", Span::call_site()));
    let mut out = TokenStream::new();
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        let is_punct =
            |token: Option<&TokenTree>, char| matches!(token, Some(TokenTree::Punct(punct)) if punct.as_char() == char);
        match &token {
            TokenTree::Group(group) => {
                let inner = with_lifetimes(group.stream());
                out.extend([TokenTree::from(proc_macro2::Group::new(group.delimiter(), inner))]);
            }
            token if is_punct(Some(token), '&') => {
                out.extend([token.clone()]);
                if !is_punct(tokens.peek(), '\'') {
                    out.extend([quote(), item()]);
                }
            }
            token
                if is_punct(Some(token), '\'')
                    && matches!(tokens.peek(), Some(TokenTree::Ident(name)) if name == "_") =>
            {
                tokens.next();
                out.extend([quote(), item()]);
            }
            token => out.extend([token.clone()]),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elided_lifetimes_become_the_item_lifetime() {
        let with = |text: &str| with_lifetimes(text.parse().unwrap()).to_string().replace(' ', "");
        assert_eq!(with("impl Iterator<Item = &str> + '_"), with("impl Iterator<Item = &'item str> + 'item"));
        assert_eq!(with("impl Iterator<Item = &(u8, &'static str)>"), "implIterator<Item=&'item(u8,&'staticstr)>");
    }

    fn borrowed(closure: TokenStream) -> std::result::Result<Option<BorrowedOutput>, String> {
        let closure: ExprClosure = syn::parse2(closure).unwrap();
        let parameters: Vec<_> = closure.inputs.iter().map(|pattern| ClosureParameter::of(pattern).unwrap()).collect();
        of(&closure, &parameters).map_err(|error| error.to_string())
    }

    #[test]
    fn only_declared_borrowing_results_are_rewritten() {
        assert!(matches!(borrowed(quote!(|line: &str| -> &str { line })), Ok(Some(BorrowedOutput::Single(_)))));
        assert!(matches!(
            borrowed(quote!(|line: &str| -> impl Iterator<Item = &str> { line.lines() })),
            Ok(Some(BorrowedOutput::Iterator(..)))
        ));
        for owned in [quote!(|line: &str| line.len()), quote!(|n: u32| -> &'static str { "n" })] {
            assert!(matches!(borrowed(owned), Ok(None)));
        }
        let error = |closure| borrowed(closure).map(|_| ()).unwrap_err();
        assert!(error(quote!(|n: u32| -> impl Iterator<Item = u32> { 0..n })).contains("`Vec<T>`"));
        assert!(error(quote!(|line: String| -> &str { &line })).contains("`|item: &T| -> &U ..`"));
        assert!(error(quote!(|a: &str, b: &str| -> &str { a })).contains("one parameter"));
    }
}
