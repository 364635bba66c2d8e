//! Starling's macros. `#[task]` makes a function a task, and `task!` a closure. `#[derive(RemoteMessage)]` makes a type
//! a message for actors on other nodes. `#[actor]` lets the cluster spawn actors of a type.
//!
//! `#[task]` and `task!` register a `TaskDef` in the binary. The generated code refers to `CRATE::__private`, where
//! `CRATE` is `::starling` unless `crate = path` sets another path.

use proc_macro::TokenStream;

mod actor;
mod attribute;
mod borrowed;
mod closure;
mod remote;
mod unlisted;
mod user_function;

/// Makes a function a task. For a function `f` it adds `f::task(args...)`, which makes a call that can be submitted.
///
/// A parameter can be owned (`Vec<String>`), a reference (`&Vec<String>`, `&[String]`, `&str`, `&Path`) or an `Arc<T>`.
/// References and `Arc`s share the stored value. An owned parameter gets a copy if the value is shared. Each argument
/// of `f::task` can be the value, a reference to it (`"a.txt"` for a `String`), or a `Future` of it. A `Vec<T>` or
/// `&[T]` also accepts a `Vec<Future<T>>`. The function can be `async`. It can return a value or a `Result`, whose
/// error reaches the client with its chain of sources.
///
/// ```ignore
/// #[starling::task]
/// fn total(parts: &[u64]) -> u64 { parts.iter().sum() }
///
/// let sum = cluster.submit(total::task(vec![1, 2, 3])).result().await?;
/// ```
///
/// A task runs at least once. It runs again if its worker is lost before the end, or if its output is lost while it is
/// needed. Side effects of a task must allow for that.
///
/// A task never runs on a worker whose build has another body for it. If all workers do, the call fails with the task's
/// name. `#[task(compare_body = false)]` turns that comparison off, for an edit that keeps the meaning. Functions that
/// the body calls are not compared, but the task runs on a worker of the client's own build if there is one.
///
/// `#[task(version = 2)]` gives the function a new id although its signature is the same. Raise the version when the
/// meaning changes but the body does not, or when stored jobs must not continue with the new function.
///
/// The id also depends on the function's module, and detached jobs and data sets store ids. When the function moves,
/// `#[task(module = "my_crate::old_module")]` keeps its name and id.
///
/// `node submit` calls the function by its name, with arguments in JSON. `#[task(json = false)]` excludes a function
/// whose arguments nobody would write by hand.
#[proc_macro_attribute]
pub fn task(attributes: TokenStream, item: TokenStream) -> TokenStream {
    attribute::expand(attributes.into(), item.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Makes a closure a task: `task!(|line: String| line.len())`. The result is a typed handle. Collections run it for
/// each item, and `handle.call(args...)` makes an ordinary call of it.
///
/// Each parameter needs its type. `&T` takes the item by reference, as filters and keys require. Captured variables are
/// encoded and sent, so they are listed: `task!([min: i64 = 3, tag: String] |post: &Post| ...)`, where `tag: String`
/// alone clones the variable `tag`. The closure's body uses them like any captured variable. If the compiler cannot
/// infer the result type (`|x: u32| 1`), write it: `|x: u32| -> u64 { 1 }`. A `task!` cannot contain another one.
///
/// A closure with one parameter `&T` can return references into the item if it declares that return type:
/// `|line: &str| -> &str { line.trim() }`, or for `flat_map`
/// `|line: &str| -> impl Iterator<Item = &str> { line.split(' ') }`. Strings then reach the next step without a copy.
/// Such a closure gets its captures by reference.
///
/// `crate = path,` at the start sets the path at which the generated code finds Starling. The default is `::starling`.
///
/// An attribute and a macro cannot share one path. So this macro is `starling::prelude::task!`, and the attribute is
/// `#[starling::task]`.
#[proc_macro]
pub fn task_closure(input: TokenStream) -> TokenStream {
    closure::expand(input.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Makes a serde type a message that actors on any node can receive. `#[remote(Counter, Audit)]` lists the actors of
/// this crate that accept it. Each of them needs an ordinary actix `Handler` for it. `#[derive(actix::Message)]` and
/// `#[rtype(result = "...")]` set the response type.
///
/// ```ignore
/// #[derive(Serialize, Deserialize, Message, RemoteMessage)]
/// #[rtype(result = "u64")]
/// #[remote(Counter)]
/// struct Add(u64);
/// ```
///
/// Two nodes understand each other's messages if the type's path, its fields with their serde attributes, its result
/// and its version are the same. For a change that none of these shows, raise the version:
/// `#[remote(version = 2, Counter)]`. `crate = path` sets the path at which the generated code finds Starling. The
/// default is `::starling`.
///
/// A handler returns a number, a string, an `Option`, a `Result` or a `Vec` directly. Any other response, such as a
/// tuple, is wrapped in an `actix::MessageResult`.
#[proc_macro_derive(RemoteMessage, attributes(remote))]
pub fn remote_message(input: TokenStream) -> TokenStream {
    remote::expand(input.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Lets the cluster spawn actors of a type. Put the attribute on the type's `impl RemoteActor`. If the type
/// implements `Snapshot` as well, write `#[starling::actor(snapshot)]`; the voters then store its state.
/// `threads = Shared` runs its actors on the node's shared threads, and `threads = Own` gives each a thread on which it
/// may block: see `Threads`. Without either, each has a thread and a tokio runtime of its own.
/// `crate = path` sets the path at which the generated code finds Starling. The default is `::starling`.
///
/// ```ignore
/// #[starling::actor(threads = Shared)]
/// impl RemoteActor for Counter {
///     type Args = u64;
///
///     fn create(from: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
///         Ok(Counter { total: from })
///     }
/// }
/// ```
#[proc_macro_attribute]
pub fn actor(attributes: TokenStream, item: TokenStream) -> TokenStream {
    actor::expand(attributes.into(), item.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}
