//! `#[actor]`: registers an actor that the cluster can spawn.

use proc_macro2::TokenStream;
use quote::quote;
use syn::parse::Parser;
use syn::{Error, Ident, ItemImpl, Path, Result, parse_quote};

struct ActorAttributeOptions {
    krate: Path,
    snapshot: bool,
    /// A variant of `Threads`.
    threads: Option<Ident>,
}

pub(crate) fn expand(attributes: TokenStream, item: TokenStream) -> Result<TokenStream> {
    let ActorAttributeOptions { krate, snapshot, threads } = parse_options(attributes)?;
    let item: ItemImpl = syn::parse2(item)?;
    let trait_name = item.trait_.as_ref().and_then(|(path, _)| path.segments.last());
    if trait_name.is_none_or(|segment| segment.ident != "RemoteActor") {
        return Err(Error::new_spanned(&item.self_ty, "put this attribute on an `impl RemoteActor for ..`"));
    }
    if !item.generics.params.is_empty() {
        return Err(Error::new_spanned(
            &item.generics,
            "a spawned actor cannot be generic: write one actor for each type",
        ));
    }
    let actor = &item.self_ty;
    let def = if snapshot { quote!(with_snapshots) } else { quote!(of) };
    let on_threads = threads.map(|variant| quote!(.on(#krate::__spawn::Threads::#variant)));
    Ok(quote! {
        #item

        #krate::__remote::inventory::submit! { #krate::__spawn::ActorDef::#def::<#actor>() #on_threads }
    })
}

fn parse_options(attributes: TokenStream) -> Result<ActorAttributeOptions> {
    let mut options = ActorAttributeOptions { krate: parse_quote!(::starling), snapshot: false, threads: None };
    let parser = syn::meta::parser(|meta| {
        if meta.path.is_ident("crate") {
            options.krate = meta.value()?.call(Path::parse_mod_style)?;
        } else if meta.path.is_ident("snapshot") {
            options.snapshot = true;
        } else if meta.path.is_ident("threads") {
            let path: Path = meta.value()?.parse()?;
            let variant = path.segments.last().map(|segment| segment.ident.clone());
            options.threads = variant.filter(|variant| variant == "Shared" || variant == "Own");
            if options.threads.is_none() {
                return Err(Error::new_spanned(path, "`threads` is `Shared`, or `Own` for an actor that blocks"));
            }
        } else {
            return Err(meta.error("an actor takes `snapshot`, `threads = Shared` or `Own`, and `crate = PATH`"));
        }
        Ok(())
    });
    parser.parse2(attributes)?;
    Ok(options)
}
