//! Decodes a client's submit and scatter requests, and their options.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use starling_client::ScatterOptions;
use starling_runtime::task::Call;

use super::Session;
use super::plugins::Registration;
use super::replies::Failure;
use crate::address;
use crate::error::HostError;
use crate::frame::{numbers, take, take_u32};
use crate::task::PartSelection;
use crate::value::PyValue;

/// A `Submit`, `SubmitAll`, `Scatter` or `RunOn`.
pub(super) struct Request {
    pub(super) options: Result<Options, Failure>,
    /// The numbers of the tasks whose outputs are inputs.
    pub(super) inputs: Vec<u64>,
    pub(super) value: PyValue,
}

impl Request {
    pub(super) fn read(mut body: Bytes, descriptor: Option<OwnedFd>) -> Result<Request, HostError> {
        let (options, inputs) = (take_u32(&mut body)? as usize, take_u32(&mut body)? as usize);
        let options = Options::read(&take(&mut body, options)?);
        let inputs = numbers(&take(&mut body, inputs.saturating_mul(8))?)?;
        Ok(Request { options, inputs, value: PyValue::read(body, descriptor)? })
    }

    /// Resolves worker addresses to the ids that the scheduler uses.
    pub(super) fn resolve_workers(mut self, session: &Session) -> Request {
        if let Ok(options) = &mut self.options
            && !options.workers.is_empty()
        {
            options.workers = address::resolve_worker_names(&session.cluster(), &options.workers);
        }
        self
    }

    /// The calls of a `SubmitAll`, with their numbers.
    pub(super) fn calls(&self) -> Result<impl Iterator<Item = (u64, PyValue)>, HostError> {
        let malformed = || HostError::Protocol("calls without a number for each".to_owned());
        let [tasks, prefix, suffixes @ ..] = self.value.pieces() else { return Err(malformed()) };
        let tasks = Some(numbers(tasks)?).filter(|tasks| tasks.len() == suffixes.len()).ok_or_else(malformed)?;
        Ok(tasks.into_iter().zip(suffixes.iter().map(|suffix| PyValue::of([&prefix[..], &suffix[..]].concat().into()))))
    }
}

/// The options of a task. Those that are left out have their defaults.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Options {
    pub(super) workers: Vec<String>,
    allow_other_workers: bool,
    resources: BTreeMap<String, f64>,
    retries: u16,
    priority: Option<i32>,
    timeout_ms: Option<u64>,
    /// The function name, or the key's prefix.
    label: String,
    broadcast: bool,
    /// The name of the actor that a task starts, or that a call is for.
    pub(super) actor: Option<String>,
    /// For a call of a named actor: the data set that exists until the actor is stopped.
    pub(super) kept_as: Option<String>,
    /// True if a scattered value has to outlast the client and all workers.
    pub(super) durable: bool,
    /// True if all processes of the worker run this call, and not only one.
    pub(super) sets_up: bool,
    /// The plugin that the call sets up.
    pub(super) plugin: Option<Box<Registration>>,
    /// For multi-part inputs: the index of the part to read, the number of parts, and the number of such inputs, which
    /// come first.
    part: Option<(u32, u32, usize)>,
    /// The number of input sets at the end of the multi-part inputs, and of their members.
    sets: (usize, usize),
    /// True for an input set, whose inputs are its members. It has no call.
    pub(super) is_input_set: bool,
    /// The number of the computation whose tally counts the task.
    pub(super) computation: Option<u64>,
}

impl Options {
    fn read(json: &[u8]) -> Result<Options, Failure> {
        if json.is_empty() {
            return Ok(Options::default());
        }
        serde_json::from_slice(json).map_err(|error| Failure::other(format!("invalid task options: {error}")))
    }

    pub(super) fn part(&self) -> Option<PartSelection> {
        self.part.map(|(number, of, outputs)| PartSelection { number, of, outputs, sets: self.sets })
    }

    pub(super) fn apply(self, mut call: Call<PyValue>) -> Call<PyValue> {
        call = call.retries(self.retries).label(self.label);
        if let Some(priority) = self.priority {
            call = call.priority(priority);
        }
        if let Some(timeout_ms) = self.timeout_ms {
            call = call.timeout(Duration::from_millis(timeout_ms));
        }
        for (name, amount) in self.resources {
            call = call.resource(name, amount);
        }
        if !self.workers.is_empty() {
            call = call.workers(self.workers);
        }
        if self.allow_other_workers { call.allow_other_workers() } else { call }
    }

    pub(super) fn for_scatter(&self) -> ScatterOptions {
        let options = ScatterOptions::new().workers(&self.workers);
        if self.broadcast { options.broadcast() } else { options }
    }

    /// True if all workers copy a scattered value from the one that gets it.
    pub(super) fn copies_to_all(&self) -> bool {
        self.broadcast && self.workers.is_empty()
    }

    /// True if the program has not restricted a scattered value to specific workers.
    pub(super) fn may_be_copied(&self) -> bool {
        !self.broadcast && self.workers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use starling_runtime::value::Buffer;

    use super::*;
    use crate::task::PYTHON;
    use crate::value::write_pieces;

    #[test]
    fn no_options_are_the_defaults() {
        assert_eq!(Options::read(b"").unwrap(), Options::default());
    }

    #[test]
    fn an_unknown_option_is_named() {
        assert!(Options::read(br#"{"retires": 1}"#).unwrap_err().text.contains("retires"));
    }

    #[test]
    fn options_reach_the_call() {
        let options = Options::read(br#"{"retries": 3, "workers": ["a"], "resources": {"gpu": 1}}"#).unwrap();
        let parts = options.apply(Call::new(&PYTHON)).into_parts().unwrap();
        assert_eq!((parts.options.retries, parts.options.requirements.unwrap().workers.len()), (3, 1));
    }

    #[test]
    fn the_label_reaches_the_call() {
        let options = Options::read(br#"{"label": "count_words"}"#).unwrap();
        let parts = options.apply(Call::new(&PYTHON)).into_parts().unwrap();
        assert_eq!(parts.label.as_deref(), Some("count_words"));
    }

    #[test]
    fn a_part_is_of_the_first_inputs() {
        let options = Options::read(br#"{"part": [3, 8, 2]}"#).unwrap();
        assert_eq!(options.part(), Some(PartSelection { number: 3, of: 8, outputs: 2, sets: (0, 0) }));
    }

    fn calls_of(pieces: &[&'static [u8]]) -> Result<Vec<(u64, PyValue)>, HostError> {
        let mut body = vec![0; 8];
        write_pieces(&pieces.iter().map(|piece| Buffer(Bytes::from_static(piece))).collect::<Vec<_>>(), &mut body);
        Ok(Request::read(body.into(), None)?.calls()?.collect())
    }

    #[test]
    fn each_of_several_calls_has_the_head_and_its_own_tail() {
        let calls = calls_of(&[b"\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0", b"f", b"1", b"22"]).unwrap();
        assert_eq!(calls, [(7, PyValue::of("f1".into())), (9, PyValue::of("f22".into()))]);
    }

    #[test]
    fn calls_with_too_few_numbers_are_refused() {
        assert!(calls_of(&[&[0; 8], b"f", b"1", b"22"]).is_err());
    }

    #[test]
    fn a_request_has_its_inputs_in_order() {
        let mut body = [0_u32.to_le_bytes(), 2_u32.to_le_bytes()].concat();
        body.extend([7_u64.to_le_bytes(), 5_u64.to_le_bytes()].concat());
        PyValue::default().write(&mut body).unwrap();
        assert_eq!(Request::read(body.into(), None).unwrap().inputs, [7, 5]);
    }
}
