//! [`Call`]: a task function with its arguments and scheduling options, before submission.

use std::borrow::Cow;
use std::error::Error;
use std::marker::PhantomData;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use starling_core::allocation::CORES;
use starling_core::failure::FailureCause;
use starling_core::ids::KindId;
use starling_core::label::label_text;
use starling_core::protocol::append_callees;
use starling_core::spec::{Amount, NAME_BYTES_MAX, PartOf, REQUIREMENTS_MAX, Requirements, TaskOptions};

use super::TaskDef;
use super::args::{Arg, ArgList, Input, IntoArg};
use super::future::{ClientError, Future};
use crate::message;
use crate::value::{CodecError, Data, Encoded};

/// A task with its arguments, whose output is an `R`. Submitting it gives a `Future<R>`.
#[must_use = "a call does nothing until it is submitted"]
pub struct Call<R> {
    untyped: UntypedCall,
    result: PhantomData<fn() -> R>,
}

/// A type-erased call. Its code is compiled once, instead of once per output type.
struct UntypedCall {
    def: &'static TaskDef,
    args: ArgList,
    options: TaskOptions,
    /// `None` unless the caller has set a priority.
    priority: Option<i32>,
    label: Option<Arc<str>>,
    /// The number of members of the input sets among the inputs.
    set_members: usize,
    /// The functions that this built-in task calls, each once.
    callees: Vec<KindId>,
    /// The error of the first invalid option.
    problem: Option<String>,
}

/// A [`Call`], for functions that submit one.
///
/// ```
/// use starling_runtime::task::{Call, IntoCall};
///
/// #[starling_macros::task(crate = starling_runtime)]
/// fn double(n: i64) -> i64 { 2 * n }
///
/// fn submit<R>(call: impl IntoCall<R>) -> Call<R> { call.into_call() }
///
/// let call = submit(double::task(3));
/// ```
///
/// Without `::task`, the function runs where it is called and gives a number, which is not a call:
///
/// ```compile_fail,E0277
/// # use starling_runtime::task::{Call, IntoCall};
/// # #[starling_macros::task(crate = starling_runtime)]
/// # fn double(n: i64) -> i64 { 2 * n }
/// # fn submit<R>(call: impl IntoCall<R>) -> Call<R> { call.into_call() }
/// let call: Call<i64> = submit(double(3));
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a task call",
    label = "not a task call",
    note = "write `f::task(3)`: `f(3)` runs the function here"
)]
pub trait IntoCall<R> {
    /// The call.
    fn into_call(self) -> Call<R>;
}

impl<R> IntoCall<R> for Call<R> {
    fn into_call(self) -> Call<R> {
        self
    }
}

/// A call without the type of its output, for the client.
#[derive(Clone)]
pub struct CallParts {
    /// The function.
    pub def: &'static TaskDef,
    /// The encoded arguments.
    pub payload: Vec<u8>,
    /// The outputs that the payload refers to, by number.
    pub inputs: Vec<Input>,
    /// The options of the task.
    pub options: TaskOptions,
    /// True if the caller has set the priority that is in the options.
    pub has_priority: bool,
    /// The task's display name, if it differs from the function's name.
    pub label: Option<Arc<str>>,
}

impl<R> Call<R> {
    /// A call of `def` without arguments. Written by the macros, which know that `def` gives an `R`.
    pub fn new(def: &'static TaskDef) -> Call<R> {
        let (args, options) = (ArgList::default(), TaskOptions::default());
        let (priority, label, problem) = (None, None, None);
        let untyped = UntypedCall { def, args, options, priority, label, set_members: 0, callees: Vec::new(), problem };
        Call { untyped, result: PhantomData }
    }

    /// Adds an argument for a parameter of type `T`.
    pub fn arg<T>(mut self, arg: impl IntoArg<T>) -> Call<R> {
        arg.into_arg(&mut self.untyped.args);
        self
    }

    /// Retries the task up to `retries` times if it returns an error or panics.
    pub fn retries(mut self, retries: u16) -> Call<R> {
        self.untyped.options.retries = retries;
        self
    }

    /// Sets the priority. A task with a higher one runs first, whatever was submitted earlier. The default is 0; inside
    /// a task it is one more than that task's, so that work that was begun is finished first.
    pub fn priority(mut self, priority: i32) -> Call<R> {
        self.untyped.priority = Some(priority);
        self
    }

    /// Sets the name under which the task is displayed and grouped, instead of its function's name. Useful for generic
    /// functions. Control characters become spaces, and the label is truncated to
    /// [`LABEL_BYTES_MAX`](starling_core::label::LABEL_BYTES_MAX) bytes. Once a client has used [`LABELS_MAX`] distinct
    /// labels, tasks with further ones use their function's name.
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// # fn steps(step: impl Fn(&str) -> Call<u64>) -> [Call<u64>; 2] {
    /// [step("load").label("load"), step("clean").label("clean")]
    /// # }
    /// ```
    ///
    /// [`LABELS_MAX`]: starling_core::label::LABELS_MAX
    pub fn label(mut self, label: impl Into<Arc<str>>) -> Call<R> {
        self.untyped.set_label(label.into());
        self
    }

    /// Sets the timeout of one attempt, rounded up to milliseconds. A task that exceeds it fails with
    /// [`FailureCause::TimedOut`] and frees its slot immediately, but its thread runs until the function returns, since
    /// user code cannot be interrupted. A timeout of 0 or of more than 49 days is rejected on submission.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use starling_runtime::task::Call;
    /// # fn limited(call: Call<u64>) -> Call<u64> {
    /// call.timeout(Duration::from_secs(30)).retries(2)
    /// # }
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Call<R> {
        self.untyped.set_timeout(timeout);
        self
    }

    /// Makes the task read only part `index` of `of` from each input numbered `from` or higher, so that only that part
    /// of a remote input is fetched. Inputs are the futures among the arguments, including those in lists, numbered
    /// from 0. They should be [`Parts`](crate::parts::Parts) with `of` parts of similar size; the task receives `Parts`
    /// in which at least that part is present. Any other input is fetched in full.
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// # fn merged(merge: impl Fn(usize) -> Call<u64>) -> Vec<Call<u64>> {
    /// (0..8).map(|index| merge(index).part(index, 8, 0)).collect()
    /// # }
    /// ```
    pub fn part(mut self, index: usize, of: usize, from: usize) -> Call<R> {
        self.untyped.set_part(index, of, from);
        self
    }

    /// Adds one argument for each member of these input sets, which have `members` in all. No argument may follow.
    #[doc(hidden)]
    pub fn input_sets<T>(mut self, sets: Vec<Future<T>>, members: usize) -> Call<R> {
        self.untyped.args.inputs.extend(sets.into_iter().map(|set| Input::Future(set.inner)));
        self.untyped.set_members = members;
        self
    }

    /// Names the user's functions that this built-in task calls, so that it runs where their own tasks would.
    #[doc(hidden)]
    pub fn calling(mut self, callees: impl IntoIterator<Item = KindId>) -> Call<R> {
        for callee in callees {
            if !self.untyped.callees.contains(&callee) {
                self.untyped.callees.push(callee);
            }
        }
        self
    }

    /// Replicates the output on this many workers, so that it survives the loss of all but one without recomputation.
    /// With fewer workers it is replicated on all of them, and on new ones as they join. 0 is rejected on submission.
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// # fn precious(call: Call<u64>) -> Call<u64> {
    /// call.replicas(2)
    /// # }
    /// ```
    pub fn replicas(mut self, replicas: u8) -> Call<R> {
        self.untyped.set_replicas(replicas);
        self
    }

    /// Requires an amount of an abstract resource while the task runs, like Dask's `resources=`. The task runs only on
    /// a worker whose `--resources` has enough of it available. Amounts have at most three decimals.
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// # fn on_gpu(call: Call<u64>) -> Call<u64> {
    /// call.resource("gpu", 1.0).resource("disk", 0.25)
    /// # }
    /// ```
    pub fn resource(mut self, name: impl Into<String>, amount: f64) -> Call<R> {
        self.untyped.add_resource(name.into(), amount);
        self
    }

    /// Makes the task occupy this many of a worker's slots, for a function that starts threads of its own. It runs only
    /// on a worker with at least as many threads.
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// # fn parallel(call: Call<u64>) -> Call<u64> {
    /// call.cores(4)
    /// # }
    /// ```
    pub fn cores(self, cores: u32) -> Call<R> {
        self.resource(CORES, cores.into())
    }

    /// Replaces the task's requirements with a set that many calls share. For the Python host.
    #[doc(hidden)]
    pub fn requiring(mut self, requirements: Arc<Requirements>) -> Call<R> {
        self.untyped.options.requirements = Some(requirements);
        self
    }

    /// Restricts the task to these workers, each given by its name, its host name, or a prefix of its node id. An empty
    /// list is not a restriction.
    ///
    /// ```
    /// # use starling_runtime::task::Call;
    /// # fn near_the_data(call: Call<u64>) -> Call<u64> {
    /// call.workers(["rack1-a", "rack1-b"]).allow_other_workers()
    /// # }
    /// ```
    pub fn workers(mut self, workers: impl IntoIterator<Item = impl Into<String>>) -> Call<R> {
        workers.into_iter().for_each(|worker| self.untyped.add_worker(worker.into()));
        self
    }

    /// Lets the task run on other workers while none of the [`workers`](Call::workers) is available.
    pub fn allow_other_workers(mut self) -> Call<R> {
        self.untyped.requirements().allow_other_workers = true;
        self
    }

    /// The task that is called.
    pub fn def(&self) -> &'static TaskDef {
        self.untyped.def
    }

    /// Adds inputs that none of the call's own arguments refers to.
    pub(super) fn with_inputs(mut self, inputs: Vec<Input>) -> Call<R> {
        self.untyped.args.inputs.extend(inputs);
        self
    }

    /// Copies the options of `parts`.
    pub(super) fn with_options_of(mut self, parts: &CallParts) -> Call<R> {
        self.untyped.options = parts.options.clone();
        self.untyped.priority = parts.has_priority.then_some(parts.options.priority);
        self.untyped.label = parts.label.clone();
        self
    }

    /// Adds an argument that is encoded already.
    pub(super) fn encoded_arg(mut self, arg: Encoded) -> Call<R> {
        self.untyped.args.args.push(Arg::Value(arg));
        self
    }

    /// The call without the type of its output.
    ///
    /// # Errors
    /// [`ClientError::Codec`] if an argument could not be encoded, [`ClientError::BadOptions`] if an option is out of
    /// its bounds.
    pub fn into_parts(self) -> Result<CallParts, ClientError> {
        self.untyped.into_parts()
    }
}

impl UntypedCall {
    fn set_label(&mut self, label: Arc<str>) {
        let sanitized: Option<Arc<str>> = match label_text(&label) {
            Cow::Borrowed(_) => None,
            Cow::Owned(text) => Some(text.into()),
        };
        self.label = sanitized.or(Some(label)).filter(|label| !label.is_empty());
    }

    fn set_timeout(&mut self, timeout: Duration) {
        let rounded_up = timeout.as_nanos().div_ceil(1_000_000);
        match u32::try_from(rounded_up) {
            Ok(0) => self.record_error("a timeout of 0 would let nothing run: leave it out for no limit".to_owned()),
            Ok(timeout_ms) => self.options.timeout_ms = timeout_ms,
            Err(_) => self.record_error(format!(
                "a timeout of {} s is too long: use at most {} s, or leave it out for no limit",
                timeout.as_secs(),
                u32::MAX / 1000
            )),
        }
    }

    fn set_part(&mut self, index: usize, of: usize, from: usize) {
        let number = |number: usize| u32::try_from(number).ok();
        let of_parts = number(of).and_then(NonZeroU32::new);
        match (number(index).filter(|_| index < of), of_parts, number(from)) {
            (Some(index), Some(of), Some(from)) => self.options.part = Some(PartOf { index, of, from }),
            _ => self.record_error(format!("part {index} of {of} does not exist: parts are numbered from 0")),
        }
    }

    fn set_replicas(&mut self, replicas: u8) {
        if replicas == 0 {
            self.record_error("an output with 0 replicas would be lost: use at least 1".to_owned());
        }
        self.options.replicas = replicas;
    }

    fn add_resource(&mut self, name: String, amount: f64) {
        match (validate_name("resource", &name), amount_of(amount)) {
            (Some(problem), _) => self.record_error(problem),
            (None, None) => self.record_error(format!(
                "{amount} is not a valid amount of {name}: use a number above 0 with at most three decimals"
            )),
            (None, Some(amount)) => {
                self.requirements().resources.insert(name, amount);
            }
        }
    }

    fn add_worker(&mut self, worker: String) {
        match validate_name("worker", &worker) {
            Some(problem) => self.record_error(problem),
            None => self.requirements().workers.push(worker),
        }
    }

    fn into_parts(mut self) -> Result<CallParts, ClientError> {
        if let Some(error) = self.args.error {
            return Err(error.into());
        }
        let name = self.def.name;
        self.options.requirements =
            self.options.requirements.filter(|required| !required.resources.is_empty() || !required.workers.is_empty());
        let counts = self
            .options
            .requirements
            .as_ref()
            .map_or((0, 0), |required| (required.resources.len(), required.workers.len()));
        let too_many = |what: &str, count: usize| {
            (count > REQUIREMENTS_MAX).then(|| format!("{count} {what} are too many: name at most {REQUIREMENTS_MAX}"))
        };
        let part_error = self.options.part.and_then(|part| part.problem(self.args.inputs.len()));
        let problem = self.problem.or(too_many("resources", counts.0)).or(too_many("workers", counts.1)).or(part_error);
        if let Some(problem) = problem {
            return Err(ClientError::BadOptions { name, problem });
        }
        self.options.priority = self.priority.unwrap_or_default();
        let mut payload = encode_args(&self.args.args, self.set_members)
            .map_err(|source| CodecError::Encode { type_name: name, source })?;
        // The worker appends the members of input sets to the arguments.
        if self.set_members == 0 {
            super::origin::append_origin(&mut payload);
            append_callees(&mut payload, &self.callees);
        }
        let (inputs, has_priority) = (self.args.inputs, self.priority.is_some());
        Ok(CallParts { def: self.def, payload, inputs, options: self.options, has_priority, label: self.label })
    }

    fn requirements(&mut self) -> &mut Requirements {
        Arc::make_mut(self.options.requirements.get_or_insert_default())
    }

    fn record_error(&mut self, problem: String) {
        self.problem.get_or_insert(problem);
    }
}

/// The encoded list of arguments. Its length counts the members of input sets, which the worker appends.
fn encode_args(args: &[Arg], set_members: usize) -> postcard::Result<Vec<u8>> {
    let mut payload = message::to_vec(args)?;
    if set_members > 0 {
        let (old, new) = (message::to_vec(&args.len())?, message::to_vec(&args.len().saturating_add(set_members))?);
        payload.splice(..old.len(), new);
    }
    Ok(payload)
}

fn validate_name(what: &str, name: &str) -> Option<String> {
    if name.is_empty() {
        return Some(format!("a {what} was given without a name"));
    }
    (name.len() > NAME_BYTES_MAX)
        .then(|| format!("the name of a {what} has {} bytes: use at most {NAME_BYTES_MAX}", name.len()))
}

/// An amount in whole thousandths; `None` if it is not positive, not finite, too large or finer than that.
fn amount_of(amount: f64) -> Option<Amount> {
    /// Up to this value, an `f64` represents every whole number of thousandths distinctly.
    const MAX: f64 = (1_u64 << 52) as f64;
    let thousandths = (amount * 1000.0).round();
    // Allow for rounding: 0.1 is not exactly representable.
    let is_exact = (amount * 1000.0 - thousandths).abs() <= 4.0 * f64::EPSILON * thousandths.max(1.0);
    (is_exact && (1.0..=MAX).contains(&thousandths)).then_some(Amount(thousandths as u64))
}

/// A result that a task may return in place of a plain value: a `Result`, whose error becomes the task's failure.
pub trait TaskResult {
    /// The task's output.
    type Output: Data;

    /// The output, or the failure.
    fn into_outcome(self) -> Result<Self::Output, FailureCause>;
}

impl<T: Data, E: Into<Box<dyn Error + Send + Sync>>> TaskResult for Result<T, E> {
    type Output = T;

    fn into_outcome(self) -> Result<T, FailureCause> {
        self.map_err(|error| {
            let error = error.into();
            let mut sources = Vec::new();
            let mut source = error.source();
            while let Some(error) = source {
                sources.push(error.to_string());
                source = error.source();
            }
            FailureCause::Error { message: error.to_string(), sources }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::task::{Entries, Graph};

    static DEF: TaskDef = TaskDef {
        name: "crate::work",
        signature: "() -> u64",
        version: 0,
        json: None,
        entries: || Entries { call: Arc::new(|_| Err(FailureCause::UnknownKind)), items: None },
    };

    fn call() -> Call<u64> {
        Call::new(&DEF)
    }

    fn problem_of(call: Call<u64>) -> String {
        match call.into_parts().map(|parts| parts.options) {
            Err(ClientError::BadOptions { name: "crate::work", problem }) => problem,
            other => panic!("not refused for its options: {other:?}"),
        }
    }

    #[test]
    fn options_reach_the_task_unchanged() {
        let parts = call()
            .timeout(Duration::from_micros(1500))
            .resource("gpu", 1.0)
            .resource("gpu", 2.0)
            .resource("disk", 0.25)
            .workers(["a"])
            .workers(vec!["b".to_owned()])
            .allow_other_workers()
            .retries(3)
            .replicas(2)
            .into_parts()
            .unwrap();
        let requirements = Requirements {
            resources: BTreeMap::from([("disk".to_owned(), Amount(250)), ("gpu".to_owned(), Amount::whole(2))]),
            workers: vec!["a".to_owned(), "b".to_owned()],
            allow_other_workers: true,
        };
        let expected = TaskOptions {
            priority: 0,
            retries: 3,
            wanted: true,
            timeout_ms: 2,
            requirements: Some(Arc::new(requirements)),
            part: None,
            replicas: 2,
        };
        assert_eq!((parts.options, parts.has_priority), (expected, false));
    }

    #[test]
    fn an_explicit_priority_is_distinguished_from_the_default() {
        let parts = call().priority(0).into_parts().unwrap();
        assert_eq!((parts.options, parts.has_priority), (TaskOptions::default(), true));
    }

    #[test]
    fn a_label_is_on_one_line() {
        assert_eq!(call().label("one\ntwo").into_parts().unwrap().label.as_deref(), Some("one two"));
    }

    #[test]
    fn an_empty_label_is_none() {
        assert_eq!(call().label("one").label("").into_parts().unwrap().label, None);
    }

    #[test]
    fn empty_restrictions_set_no_requirements() {
        let parts = call().workers(Vec::<String>::new()).allow_other_workers().into_parts().unwrap();
        assert_eq!(parts.options, TaskOptions::default());
    }

    #[test]
    fn invalid_options_are_rejected_by_name() {
        let longest = Duration::from_millis(u64::from(u32::MAX));
        assert_eq!(call().timeout(longest).into_parts().unwrap().options.timeout_ms, u32::MAX);
        assert!(problem_of(call().timeout(Duration::ZERO)).contains("timeout of 0"));
        assert!(problem_of(call().timeout(longest + Duration::from_nanos(1))).contains("too long"));
        assert!(problem_of(call().timeout(Duration::MAX)).contains("too long"));
        assert!(problem_of(call().replicas(0)).contains("with 0 replicas would be lost"));
        for amount in [0.0, -1.0, 0.0004, 1.0005, 1_000_000.000_5, f64::NAN, f64::INFINITY, 1e300] {
            assert!(problem_of(call().resource("gpu", amount)).contains("is not a valid amount of gpu"), "{amount}");
        }
        for amount in [0.001, 0.1, 0.333, 1.005, 1_000_000.001] {
            assert!(call().resource("gpu", amount).into_parts().is_ok(), "{amount}");
        }
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        assert!(problem_of(call().resource(&long, 1.0)).contains("257 bytes"));
        assert!(problem_of(call().resource("", 1.0)).contains("without a name"));
        assert!(problem_of(call().workers(["a", &long])).contains("257 bytes"));
        assert!(problem_of(call().workers([""])).contains("without a name"));
        let many = (0..=REQUIREMENTS_MAX).map(|number| number.to_string());
        assert!(problem_of(call().workers(many.clone())).contains("65 workers are too many"));
        assert!(call().workers(many.clone().skip(1)).into_parts().is_ok());
        assert!(
            problem_of(many.fold(call(), |call, name| call.resource(name, 1.0))).contains("65 resources are too many")
        );
    }

    #[test]
    fn the_first_invalid_option_is_reported_also_by_a_graph() {
        let bad = || call().resource("", 1.0).timeout(Duration::ZERO);
        assert!(problem_of(bad()).contains("without a name"));
        let mut graph = Graph::new();
        assert!(matches!(graph.add("one", bad()), Err(ClientError::BadOptions { .. })));
        // The name is still free.
        graph.add("one", call()).unwrap();
    }
}
