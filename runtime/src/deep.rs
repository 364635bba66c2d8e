//! Stack overflow protection for recursion whose depth the user controls: nested values and generated expressions.
//!
//! A stack overflow aborts the process, so task threads get a stack of up to 256 MiB, of which only the touched pages
//! use memory. The codec and the size estimator check the remaining stack as they recurse. If it runs out, they retry
//! on a larger stack, and fail with [`TooDeep`] if that is not enough either.

use std::cell::Cell;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::thread::{Builder, JoinHandle};

use postcard::{Error, de_flavors, ser_flavors};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::{AnyValue, Check};

use crate::memory;
use crate::message::AppendFlavor;

/// The stack sizes in bytes that are tried for a task's thread, the largest first. The process may lack the address
/// space for the larger ones.
const TASK_STACK_BYTES: [usize; 3] = [256 << 20, 32 << 20, STACK_BYTES_MIN];

/// The smallest stack of a thread, in bytes.
const STACK_BYTES_MIN: usize = 2 << 20;

/// For a pool of threads, each stack gets at most the `ulimit` on memory divided by this. The limit counts entire
/// stacks, used or not.
pub(crate) const POOL_STACK_DIVISOR: u64 = 32;

/// The same divisor for a thread that exists once per worker.
pub(crate) const SINGLE_STACK_DIVISOR: u64 = 4;

/// The size in bytes of the fallback stack, used when the thread's own stack is too small. No thread has a larger one.
static DEEP_STACK_BYTES: LazyLock<usize> = LazyLock::new(|| deep_stack_bytes(memory::address_space_left()));

/// The address space in bytes from which a limited process can afford the largest stacks for all its threads.
const AMPLE_ADDRESS_SPACE_BYTES: u64 = 128 << 30;

fn deep_stack_bytes(address_space: Option<u64>) -> usize {
    let [largest, smaller, _] = TASK_STACK_BYTES;
    if address_space.is_some_and(|bytes| bytes < AMPLE_ADDRESS_SPACE_BYTES) { smaller } else { largest }
}

/// The stack space in bytes that is kept free for the work of a single level.
const RESERVE_BYTES: usize = 128 << 10;

/// A value whose encoding has at most this many bytes does not nest deeply enough to need a deep stack when it is
/// dropped.
const SHALLOW_DROP_BYTES: u64 = 8192;

/// A value whose encoding has at most this many bytes is decoded without stack checks. Decoding takes more stack for
/// each level than dropping.
const SHALLOW_DECODE_BYTES: usize = 512;

/// Starts a thread with as large a stack as a task may need, but no more than 1/`divisor` of the memory that `ulimit`
/// allows the process.
pub(crate) fn spawn(name: &str, divisor: u64, run: impl Fn() + Clone + Send + 'static) -> io::Result<JoinHandle<()>> {
    let mut last_error = None;
    for bytes in stack_bytes(memory::process_limit(), divisor).filter(|bytes| *bytes <= *DEEP_STACK_BYTES) {
        match Builder::new().name(name.to_owned()).stack_size(bytes).spawn(run.clone()) {
            Ok(thread) => return Ok(thread),
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.unwrap_or_else(|| io::ErrorKind::OutOfMemory.into()))
}

/// The stack sizes to try, the largest first.
fn stack_bytes(limit: Option<u64>, divisor: u64) -> impl Iterator<Item = usize> {
    let max = limit.map_or(u64::MAX, |limit| limit / divisor);
    TASK_STACK_BYTES.into_iter().filter(move |bytes| *bytes == STACK_BYTES_MIN || *bytes as u64 <= max)
}

/// Calls `run`, which processes (for instance drops) a value of about `nbytes` bytes, with enough stack for deep
/// nesting. If no address space is left for another stack, the current one is used, which suffices for all but very
/// deep values.
pub fn on_deep_stack<R>(nbytes: u64, run: impl FnOnce() -> R) -> R {
    if nbytes <= SHALLOW_DROP_BYTES {
        return run();
    }
    // A value that was measured, encoded or decoded has needed no more stack than this.
    let has_enough_stack = stacker::remaining_stack().is_some_and(|bytes| bytes >= *DEEP_STACK_BYTES / 2);
    static IS_LIMITED: LazyLock<bool> = LazyLock::new(|| memory::address_space_left().is_some());
    if has_enough_stack {
        run()
    } else if *IS_LIMITED {
        grow_if_possible(run)
    } else {
        stacker::grow(*DEEP_STACK_BYTES, run)
    }
}

/// Runs `run` on a deep stack if one can be mapped, and otherwise on the current one.
fn grow_if_possible<R>(run: impl FnOnce() -> R) -> R {
    if memory::address_space_left().is_some_and(|bytes| bytes <= *DEEP_STACK_BYTES as u64) {
        return run();
    }
    // Other threads may use up the address space after the check. `stacker` then panics, before it calls `run`.
    let mut pending = Some(run);
    let grown = catch_unwind(AssertUnwindSafe(|| stacker::grow(*DEEP_STACK_BYTES, || pending.take().map(|run| run()))));
    match (grown, pending) {
        (_, Some(run)) => run(),
        (Ok(result), None) => result.expect("the closure was taken and called"),
        (Err(panic), None) => resume_unwind(panic),
    }
}

/// A value nests so deeply that no stack is large enough for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it nests too deeply: handling it takes more than {} MiB of stack", *DEEP_STACK_BYTES >> 21)]
pub struct TooDeep;

thread_local! {
    /// True if the current attempt has reached its [`StackFloor`].
    static IS_REACHED: Cell<bool> = const { Cell::new(false) };
}

/// The lowest address to which the stack may grow.
#[derive(Clone, Copy)]
pub(crate) struct StackFloor(usize);

impl StackFloor {
    /// The floor that leaves [`RESERVE_BYTES`] of this thread's stack free.
    fn new() -> StackFloor {
        StackFloor::of(1)
    }

    /// A floor at half of the stack that is left. A value that can be measured above it can later be encoded with the
    /// whole stack.
    pub(crate) fn half() -> StackFloor {
        StackFloor::of(2)
    }

    fn of(divisor: usize) -> StackFloor {
        let remaining = stacker::remaining_stack().unwrap_or(usize::MAX);
        StackFloor(stack_position().saturating_sub(remaining.saturating_sub(RESERVE_BYTES) / divisor))
    }

    /// True if the stack has grown past the floor. The caller must then return an error.
    #[inline(always)]
    pub(crate) fn is_reached(self) -> bool {
        let is_reached = stack_position() < self.0;
        if is_reached {
            IS_REACHED.set(true);
        }
        is_reached
    }
}

/// The approximate address of the end of the stack, which grows downwards.
#[inline(always)]
fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(&marker).addr()
}

/// Runs `attempt`, which checks a [`StackFloor`] of its own, on this stack, and once more on a larger one if it reaches
/// the floor.
pub(crate) fn with_retry<T, E>(mut attempt: impl FnMut() -> Result<T, E>) -> Result<Result<T, E>, TooDeep> {
    IS_REACHED.set(false);
    let outcome = attempt();
    if outcome.is_ok() || !IS_REACHED.take() {
        return Ok(outcome);
    }
    let outcome = stacker::grow(*DEEP_STACK_BYTES, attempt);
    if outcome.is_err() && IS_REACHED.take() { Err(TooDeep) } else { Ok(outcome) }
}

/// A postcard flavor that stops with an error when the stack reaches the floor.
struct StackGuardFlavor<F> {
    storage: F,
    floor: StackFloor,
}

impl<F> StackGuardFlavor<F> {
    fn new(storage: F) -> StackGuardFlavor<F> {
        StackGuardFlavor { storage, floor: StackFloor::new() }
    }
}

impl<F: ser_flavors::Flavor> ser_flavors::Flavor for StackGuardFlavor<F> {
    type Output = F::Output;

    #[inline(always)]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        if self.floor.is_reached() { Err(Error::SerializeBufferFull) } else { self.storage.try_extend(data) }
    }

    #[inline(always)]
    fn try_push(&mut self, data: u8) -> postcard::Result<()> {
        if self.floor.is_reached() { Err(Error::SerializeBufferFull) } else { self.storage.try_push(data) }
    }

    fn finalize(self) -> postcard::Result<F::Output> {
        self.storage.finalize()
    }
}

impl<'de, F: de_flavors::Flavor<'de>> de_flavors::Flavor<'de> for StackGuardFlavor<F> {
    type Remainder = F::Remainder;
    type Source = F::Source;

    #[inline(always)]
    fn pop(&mut self) -> postcard::Result<u8> {
        if self.floor.is_reached() { Err(Error::DeserializeUnexpectedEnd) } else { self.storage.pop() }
    }

    #[inline(always)]
    fn size_hint(&self) -> Option<usize> {
        self.storage.size_hint()
    }

    #[inline(always)]
    fn try_take_n(&mut self, count: usize) -> postcard::Result<&'de [u8]> {
        if self.floor.is_reached() { Err(Error::DeserializeUnexpectedEnd) } else { self.storage.try_take_n(count) }
    }

    fn finalize(self) -> postcard::Result<F::Remainder> {
        self.storage.finalize()
    }
}

/// Appends the encoding of `value` to `bytes`. An error leaves `bytes` unchanged.
pub(crate) fn append<T: Serialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) -> postcard::Result<()> {
    let original_len = bytes.len();
    let result = postcard::serialize_with_flavor(value, StackGuardFlavor::new(AppendFlavor(bytes)));
    if result.is_err() {
        bytes.truncate(original_len);
    }
    result
}

/// As [`append`], through a check. An error leaves a part of the encoding in `bytes`.
#[inline]
pub(crate) fn append_checked<T: Serialize + ?Sized>(
    value: &T,
    check: &mut Check,
    bytes: &mut Vec<u8>,
) -> postcard::Result<()> {
    check.write(value, StackGuardFlavor::new(AppendFlavor(bytes)))
}

/// The length of the encoding of `value`, if it passes the check.
pub(crate) fn measure_checked(value: &dyn AnyValue, check: &mut Check) -> postcard::Result<usize> {
    check.write(value, StackGuardFlavor::new(ser_flavors::Size::default()))
}

/// The encoding of `value`.
pub(crate) fn to_vec<T: Serialize + ?Sized>(value: &T) -> postcard::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    append(value, &mut bytes).map(|()| bytes)
}

/// Writes the encoding of `value` to `out`.
pub(crate) fn to_io<T: Serialize + ?Sized>(value: &T, out: impl Write) -> postcard::Result<()> {
    postcard::serialize_with_flavor(value, StackGuardFlavor::new(ser_flavors::io::WriteFlavor::new(out))).map(drop)
}

/// The value that `bytes` encode.
pub(crate) fn from_bytes<T: DeserializeOwned>(bytes: &[u8]) -> postcard::Result<T> {
    if bytes.len() <= SHALLOW_DECODE_BYTES {
        return postcard::from_bytes(bytes);
    }
    let mut deserializer = postcard::Deserializer::from_flavor(StackGuardFlavor::new(de_flavors::Slice::new(bytes)));
    T::deserialize(&mut deserializer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_stacks_are_smaller_under_a_limit_of_the_address_space() {
        assert_eq!([None, Some(1 << 40), Some(16 << 30)].map(|limit| deep_stack_bytes(limit) >> 20), [256, 256, 32]);
    }

    #[test]
    fn stacks_leave_most_of_a_limited_process_to_values() {
        let largest = |limit, divisor| stack_bytes(limit, divisor).next().unwrap() >> 20;
        assert_eq!((largest(None, POOL_STACK_DIVISOR), largest(None, SINGLE_STACK_DIVISOR)), (256, 256));
        assert_eq!(
            (largest(Some(2_000_000_000), POOL_STACK_DIVISOR), largest(Some(2_000_000_000), SINGLE_STACK_DIVISOR)),
            (32, 256)
        );
        assert_eq!(
            (largest(Some(100_000_000), POOL_STACK_DIVISOR), largest(Some(100_000_000), SINGLE_STACK_DIVISOR)),
            (2, 2)
        );
    }
}
