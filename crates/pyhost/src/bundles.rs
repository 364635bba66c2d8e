//! Avoids copying a bundle, which holds the user's modules, into a process with each task.
//!
//! For a short time after a process has got a bundle, further tasks carry only its header, and so are small enough to
//! be prefetched. The process keeps the bundle for longer: `python/starling/_worker/received_bundles.py`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::value::PyValue;

/// A bundle starts with this, and then a hash of its contents.
const MAGIC: &[u8] = b"\0bundle\0";
const HEADER_BYTES: usize = MAGIC.len() + 16;
/// The position of the flags in a call, and the flag of one whose last or second to last input is a bundle.
const FLAGS_AT: usize = 2;
const HAS_BUNDLE: u8 = 32;
/// How long the header stands for a bundle.
const VALIDITY: Duration = Duration::from_secs(2);
const BUNDLES_MAX: usize = 64;

/// The headers of the bundles that a process has got lately.
#[derive(Default)]
pub(crate) struct SentBundles(Mutex<Vec<(Bytes, Instant)>>);

impl SentBundles {
    /// The inputs of a task that may be recalled, with the header in place of a bundle that the process has.
    pub(crate) fn abbreviate<'a>(&self, call: &PyValue, inputs: &'a [Arc<PyValue>]) -> Cow<'a, [Arc<PyValue>]> {
        let Some((index, header)) = find_bundle(call, inputs) else { return Cow::Borrowed(inputs) };
        if !self.0.lock().iter().any(|(sent, at)| *sent == header && at.elapsed() < VALIDITY) {
            return Cow::Borrowed(inputs);
        }
        let mut inputs = inputs.to_vec();
        inputs[index] = Arc::new(PyValue::of(header));
        Cow::Owned(inputs)
    }

    /// As [`SentBundles::abbreviate`], for a task that is about to be written to the socket.
    pub(crate) fn send<'a>(&self, call: &PyValue, inputs: &'a [Arc<PyValue>]) -> Cow<'a, [Arc<PyValue>]> {
        let abbreviated = self.abbreviate(call, inputs);
        if let (Cow::Borrowed(_), Some((_, header))) = (&abbreviated, find_bundle(call, inputs)) {
            let mut sent = self.0.lock();
            sent.retain(|(_, at)| at.elapsed() < VALIDITY);
            if sent.len() < BUNDLES_MAX {
                // A slice would keep the whole bundle alive.
                sent.push((Bytes::copy_from_slice(&header), Instant::now()));
            }
        }
        abbreviated
    }
}

/// The index and the header of a call's bundle.
fn find_bundle(call: &PyValue, inputs: &[Arc<PyValue>]) -> Option<(usize, Bytes)> {
    if call.pieces().first()?.get(FLAGS_AT)? & HAS_BUNDLE == 0 {
        return None;
    }
    inputs.iter().enumerate().rev().take(2).find_map(|(index, input)| match input.pieces() {
        [piece] if piece.len() > HEADER_BYTES && piece.starts_with(MAGIC) => {
            Some((index, piece.0.slice(..HEADER_BYTES)))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(flags: u8) -> PyValue {
        PyValue::of(vec![3, 11, flags, 0].into())
    }

    fn inputs(hash: u8) -> Vec<Arc<PyValue>> {
        let bundle = [MAGIC, &[hash; 16], &[0; 100]].concat();
        vec![Arc::new(PyValue::of(bundle.into())), Arc::new(PyValue::of(vec![0x80; 50].into()))]
    }

    fn sizes(inputs: &[Arc<PyValue>]) -> Vec<usize> {
        inputs.iter().map(|input| input.nbytes()).collect()
    }

    #[test]
    fn a_bundle_is_abbreviated_only_after_it_has_been_sent() {
        let (sent, call) = (SentBundles::default(), call(HAS_BUNDLE));
        assert_eq!(sizes(&sent.abbreviate(&call, &inputs(1))), [124, 50]);
        assert_eq!(sizes(&sent.send(&call, &inputs(1))), [124, 50]);
        assert_eq!(sizes(&sent.abbreviate(&call, &inputs(1))), [24, 50]);
        assert_eq!(sizes(&sent.send(&call, &inputs(2))), [124, 50]);
    }

    #[test]
    fn a_bundle_is_sent_again_when_the_process_may_have_dropped_it() {
        let (sent, call) = (SentBundles::default(), call(HAS_BUNDLE));
        sent.send(&call, &inputs(1));
        sent.0.lock()[0].1 -= VALIDITY;
        assert_eq!(sizes(&sent.send(&call, &inputs(1))), [124, 50]);
    }

    #[test]
    fn a_call_that_does_not_load_the_bundle_does_not_count() {
        let sent = SentBundles::default();
        sent.send(&call(0), &inputs(1));
        assert_eq!(sizes(&sent.abbreviate(&call(HAS_BUNDLE), &inputs(1))), [124, 50]);
    }
}
