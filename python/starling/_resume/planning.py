"""Replaces the finished tasks of a graph by tasks that load their results, and gives the others save requests.

A task's fingerprint includes those of its inputs. So whatever invalidates a result only has to change one fingerprint:
changed inputs begin a new *epoch* of their task, and an impure task that runs again begins a new *draw*.
"""

from __future__ import annotations

import collections
import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from dask.utils import key_split

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.graphs import Task
from starling._graph.graph import Key, OutputSaver, TaskGraph, layer_of
from starling._graph.lookup import look_up_futures
from starling._graph.target import Target
from starling._resume.dask_io.outputs import NO_RECORD
from starling._resume.fingerprints import identity, rules
from starling._resume.fingerprints.describing import NOT_A_TASK, Describer
from starling._resume.fingerprints.hashing import Facts
from starling._resume.fingerprints.identity import NO_TRAITS, JournalEntry, Traits
from starling._resume.journal import records
from starling._resume.journal.records import RECEIPT, Kind, digest, in_epoch
from starling._resume.journal.save_requests import NO_FILES, KnownFiles, Priority
from starling._resume.journal_run import JournalRun
from starling.future import Future

_ALWAYS_SAVED_DEPENDENTS_MIN: Final = 8
"""Saving an impure result that so many tasks take costs little beside sending it to them."""
_REDRAWN: Final = "an impure task that they depend on had to run again; dask.annotate(resume=True) always saves it"


class ResumePlan(OutputSaver):
    """The fingerprints of a graph. Constructing it changes the graph, and may wait for workers to verify results."""

    observes_tasks = True

    def __init__(self, job: JournalRun, graph: TaskGraph, target: Target) -> None:
        self._job, self._graph, self._session = job, graph, target.session
        # A loading task has no inputs, so whether its key is ambiguous must be known before.
        if (job.is_resuming and graph.keeps_futures) or target.session.find_all(graph.nodes):
            look_up_futures(graph, target)
        existing, graph.existing = graph.existing, {}
        describer = Describer(job, target.session, graph.nodes, existing)
        try:
            self._tasks = describer.describe_all(graph.wanted)
        except Exception as error:
            # The graph can still be computed.
            unknown = Traits(obstacle=f"the graph cannot be hashed ({error!r})")
            self._tasks = dict.fromkeys(graph.wanted, (b"", (), unknown))
        self._has_user_code = describer.hasher.has_user_code
        job.check_environment()
        self._outputs = set(map(graph.resolve, graph.wanted))
        self._fingerprints: dict[Key, bytes] = {}
        self._keys: dict[Key, bytes] = {}
        """The key in the journal of each resumable task."""
        self._obstacles: dict[Key, str] = {}
        self._suffixes: dict[Key, bytes] = {}
        self._entries: dict[Key, JournalEntry] = {}
        """In a first run, only for the tasks that have files."""
        self._files: dict[Key, Traits] = {}
        self._without_request: dict[Key, Sequence[Key]] = {}
        """The inputs of each task that must run, until it has a save request."""
        self._data_paths: dict[Key, Traits] = {}
        self._priorities: dict[Key, int] = {}
        self._impure: set[Key] = set()
        self._redrawn: set[Key] = set()
        self._lineages: dict[Key, bytes] = {}
        """In a first run, only for the tasks that always run. Those of the others are their fingerprints."""
        self._running: set[Key] = set()
        self._apply_annotations()
        with job.lock:
            try:
                self._assign(self._tasks, {})
                self._assign_lineages()
                self._resume(describer)
            finally:
                job.effects.planned.clear()
        self._choose_priorities()
        self._writers = {
            key
            for key, (_, _, it) in self._tasks.items()
            if it and (it.outputs or rules.is_writer_obstacle(it.obstacle))
        }
        # The graph refers to this object, and a cycle would delay the release of its tasks.
        del self._graph, self._tasks

    def _apply_annotations(self) -> None:
        graph = self._graph
        annotations = {graph.resolve(key): it for key, it in (graph.annotations.get("resume") or {}).items()}
        if (outer := identity.current_annotation()) is not None:
            annotations = {**dict.fromkeys(self._outputs if outer else self._tasks, bool(outer)), **annotations}
        # Dask marks the tasks without an annotation by an object.
        for key, value in annotations.items():
            if isinstance(value, int) and key in self._tasks:
                (self._priorities if value else self._obstacles)[key] = Priority.ALWAYS if value else identity.OPTED_OUT  # type: ignore[assignment]
        if graph.options.get("actors") not in (None, False):
            self._obstacles.update(dict.fromkeys(self._tasks, "the computation has actors"))

    # Fingerprints.

    def _assign(self, keys: Iterable[Key], seen: dict[bytes, int] | None) -> None:
        """Computes fingerprints in topological order. `seen` is `None` if the tasks have their occurrence numbers."""
        tasks, fingerprints, record_keys, outputs = self._tasks, self._fingerprints, self._keys, self._outputs
        job, obstacles, data_paths, get = self._job, self._obstacles, self._data_paths, self._fingerprints.__getitem__
        salt, occurrences, is_resuming = self._session.code.reloads, job.occurrences, job.is_resuming
        for key in keys:
            local, inputs, traits = tasks[key]
            if local is None or inputs is NOT_A_TASK:
                self._assign_to_value(key)
                continue
            if data_paths and not data_paths.keys().isdisjoint(inputs):
                traits = self._with_data_paths(traits, inputs)
            if traits is not None and traits.obstacle:
                obstacles[key] = traits.obstacle
            if obstacles and key in obstacles:
                continue
            try:
                fingerprint = digest(b"".join([local, salt, *map(get, inputs)]))
            except KeyError:
                obstacles[key] = next(
                    (obstacles[name] for name in inputs if name in obstacles), "the graph has a cycle"
                )
                continue
            if seen is not None:
                # Two keys are two executions, and so are two submissions of an impure or wanted task.
                in_graph = seen[fingerprint] = seen.get(fingerprint, -1) + 1
                in_run = 0
                if (traits is not None and traits.is_impure) or key in outputs:
                    token = hash(fingerprint) + in_graph
                    in_run = occurrences[token] = occurrences.get(token, -1) + 1
                if in_graph or in_run:
                    self._suffixes[key] = b" %d %d" % (in_graph, in_run)
                    fingerprint = digest(fingerprint + self._suffixes[key])
            elif key in self._suffixes:
                fingerprint = digest(fingerprint + self._suffixes[key])
            if is_resuming or (traits is not None and (traits.paths or traits.outputs or traits.input_stamps)):
                self._assign_with_history(key, fingerprint, traits or NO_TRAITS)
            else:
                fingerprints[key] = record_keys[key] = fingerprint
            if traits is not None and traits.is_impure:
                self._impure.add(key)

    def _assign_to_value(self, key: Key) -> None:
        """For an alias, a value of the graph, or a future."""
        local, inputs, traits = self._tasks[key]
        if local is None:
            for table in (self._fingerprints, self._obstacles, self._data_paths):
                if inputs[0] in table:
                    table[key] = table[inputs[0]]  # type: ignore[assignment]
            if key in self._obstacles:
                self._fingerprints.pop(key, None)
        elif traits is not None and traits.obstacle:
            self._obstacles[key] = traits.obstacle
        elif key not in self._obstacles:
            self._fingerprints[key] = local
            if traits is not None:
                self._data_paths[key] = traits

    def _with_data_paths(self, traits: Traits | None, inputs: Iterable[Key]) -> Traits:
        """The paths in a value are arguments of the tasks that take it."""
        merged = Traits().merge(traits or NO_TRAITS)
        for name in inputs:
            merged.update(self._data_paths.get(name, NO_TRAITS))
        return merged

    def _assign_with_history(self, key: Key, fingerprint: bytes, traits: Traits) -> None:
        job, contents = self._job, self._job.contents
        entry = self._entries.get(key)
        # A task that runs only since its result was not saved keeps its epoch, although its effects are rolled back.
        if (
            entry is None
            or key not in self._running
            or entry.key != identity.add_input_stamps(job, fingerprint, traits)
        ):
            entry = self._entries[key] = identity.locate(job, self._session, fingerprint, traits)
        record_key = entry.value_key
        if traits.paths or traits.outputs:
            self._files[key] = traits
        if entry.effects is not None:
            job.effects.planned.add(entry.effects)
        draw = 1
        if traits.is_impure:
            draw = job.run if key in self._redrawn else contents.draws.get(record_key, 1)
            if (saved := contents.values.get(record_key)) is not None and saved.run >= draw:
                draw = saved.run
            elif saved is not None:
                del contents.values[record_key]
        self._keys[key], self._fingerprints[key] = record_key, in_epoch(record_key, draw)

    def _assign_lineages(self) -> None:
        job, lineages = self._job, self._lineages
        if not (job.is_resuming or self._obstacles):
            return
        for key, (local, inputs, traits) in self._tasks.items():
            if not job.is_resuming and key not in self._obstacles:
                continue
            parts = [lineages.get(name) or self._fingerprints.get(name, b"") for name in inputs]
            if local is None:
                lineages[key] = parts[0]
            elif inputs is NOT_A_TASK:
                lineages[key] = job.lineages.of_futures.get(local, local)
            else:
                lineage = digest(b"".join([local, self._session.code.reloads, *parts]))
                lineages[key] = self._complete_lineage(key, lineage, traits or NO_TRAITS)

    def _complete_lineage(self, key: Key, lineage: bytes, traits: Traits) -> bytes:
        job = self._job
        if key not in self._obstacles:
            if key in self._suffixes:
                lineage = digest(lineage + self._suffixes[key])
            return job.lineages.add_first_stamps(lineage, traits.input_stamps)
        lineage += identity.ALWAYS_RUNS
        occurrence = job.occurrences[hash(lineage)] = job.occurrences.get(hash(lineage), -1) + 1
        self._entries[key] = JournalEntry(digest(lineage + b" %d" % occurrence), job.run)
        return self._entries[key].key

    # Hits.

    def _resume(self, describer: Describer) -> None:
        job, obstacles = self._job, self._obstacles
        running = [
            key for key, (local, inputs, _) in self._tasks.items() if local is not None and inputs is not NOT_A_TASK
        ]
        task_count, reasons = len(running), collections.Counter[str]()
        if job.is_resuming:
            needed, lost_hits = self._load_hits(describer.hasher.user_names)
            running = [key for key in running if key in needed]
            reasons.update({_REDRAWN: lost_hits} if lost_hits else {})
            self._claim_effects(needed)
            job.lineages.record({self._entries[key].key: self._lineages[key] for key in running})
            if volatile := job.contents.volatile:
                reasons.update(
                    filter(None, (volatile.get(self._entries[key].key) for key in running if key in self._keys))
                )
        self._without_request = {key: self._tasks[key][1] for key in (needed if job.is_resuming else self._tasks)}
        writes = {key: it.outputs for key, (_, _, it) in self._tasks.items() if it is not None and it.outputs}
        pending = [output for key in (running if writes else ()) for output in writes.pop(key, ())]
        if running:
            job.files.omitted_calls.check_tasks()
        job.files.prepare_writes(pending, list(itertools.chain.from_iterable(writes.values())))
        if running and not (pending or writes):
            job.files.prepare_unknown_reads()
        elif self._has_user_code and any(output is not NO_RECORD for output in pending):
            # The records tell only which local targets the user's functions read.
            job.files.prepare_unknown_reads(only_remote=True)
        reasons.update(obstacles[key] for key in (running if obstacles else ()) if key in obstacles)
        differing = set(filter(self._differs, describer.samples))
        keys = (key for key in (running if differing else ()) if key in differing)
        names = (describer.user_functions.get(key) or key_split(layer_of(key)) for key in keys)
        # Dask's last task only collects the results.
        if name := next((it for it in names if not it.startswith("finalize")), None):
            job.hits.report_difference(name)
        job.summary.count(reasons, tasks=task_count, resumed=task_count - len(running))
        job.writer.flush()

    def _claim_effects(self, running: set[Key]) -> None:
        effects = self._job.effects
        for key, entry in self._entries.items():
            if entry.effects is not None and key not in running and entry.effects not in effects.repeated:
                effects.claim(entry.effects)

    def _differs(self, key: Key) -> bool:
        """True if the task's function or arguments are not those of its counterpart in the previous run."""
        if key not in self._fingerprints or (local := self._tasks[key][0]) is None:
            return False
        return self._job.hits.compare_sample(key_split(layer_of(key)), digest(local))

    def _search(self) -> tuple[_Search, dict[bytes, rules.BoundCall]]:
        """Also returns the calls that load the saved results."""
        job, keys = self._job, self._keys
        hits = {key for key, record_key in keys.items() if record_key in job.contents.values} - self._running
        search = _Search(self._tasks, hits, self._impure)
        pending, loaders = list(self._graph.wanted), {}
        while pending:
            search.require(pending)
            loaders = job.hits.loaders(self._session, [keys[key] for key in search.loaded])
            pending = [key for key in search.loaded if keys[key] not in loaders]
            hits.difference_update(pending)
            search.loaded.difference_update(pending)
        return search, loaders

    def _load_hits(self, functions: set[str]) -> tuple[set[Key], int]:
        """Puts loading tasks into the graph. Returns the keys that must run, and how many of these had been saved."""
        job, keys = self._job, self._keys
        lost_hits = 0
        while True:
            search, loaders = self._search()
            self._running = search.running
            lost_hits += search.lost_hits
            lineages = (self._lineages[key] for key in search.running if key in self._entries)
            if not job.policy.prepare(self._session, lineages, functions):
                break
            job.effects.planned.clear()
            self._assign(self._tasks, None)
        nodes = {}
        for key in search.loaded:
            function, args, kwargs = loaders[keys.pop(key)]
            nodes[key] = Task(key, function, *args, **kwargs)
        if nodes:
            self._graph.nodes = {**self._graph.nodes, **nodes}
        self._redrawn = self._impure & search.running
        self._assign([key for key in self._tasks if key in search.stale or key in self._redrawn], None)
        if draws := b"".join(keys[key] for key in self._redrawn if key in keys):
            job.append(Kind.DRAWS, records.NO_KEY, draws)
        return search.running, lost_hits

    # Save requests.

    def _choose_priorities(self) -> None:
        priorities, tasks = self._priorities, self._tasks
        if self._impure:
            uses = collections.Counter(itertools.chain.from_iterable([inputs for _, inputs, _ in tasks.values()]))
            if self._graph.keeps_futures or max(uses.values(), default=0) > 1:
                self._protect_draws(uses)
        priorities.update((key, Priority.ALWAYS) for key, it in self._files.items() if it.outputs and key in self._keys)
        self._exclude_shuffles(self._graph.nodes)

    def _protect_draws(self, uses: collections.Counter[Key]) -> None:
        """Prefers the first result after each impure task that several tasks take, or that later graphs may take."""
        graph = self._graph
        unprotected: set[Key] = set()
        for key, (local, inputs, _) in self._tasks.items():
            if key in self._impure or not unprotected.isdisjoint(inputs):
                if uses[key] + (key in self._outputs) * (1 + graph.keeps_futures) < 2:
                    unprotected.add(key)
                    continue
                is_common = uses[key] >= _ALWAYS_SAVED_DEPENDENTS_MIN
                source = graph.resolve(key) if local is None else key
                self._priorities.setdefault(source, Priority.ALWAYS if is_common else Priority.SHARED_DRAW)

    def _exclude_shuffles(self, nodes: Mapping[Key, Any]) -> None:
        """The client rewrites shuffles to fit the cluster, so their steps may have other values in each run."""
        excluded: list[Key] = []
        for key in [key for key, node in nodes.items() if isinstance(node, Task) and node.block_fusion]:
            if (writes := writes_of(nodes[key])) is not None:
                excluded += [key, *map(self._graph.resolve, writes)]
            elif bundle_of(nodes[key]) or getattr(nodes[key].func, "__name__", "") in ("plan_reads", "shuffle_read"):
                excluded.append(key)
        self._priorities.update(dict.fromkeys(excluded, Priority.NEVER))

    def mark_checkpoints(self, graph: TaskGraph, target: Target) -> None:
        """The results that must be saved, and the last ones that can be before a write or a shuffle. Only those of the
        user's own functions are likely to be worth a task of their own."""
        nodes, priorities = graph.nodes, self._priorities
        found = {key for key, priority in priorities.items() if priority >= Priority.SHARED_DRAW}
        if self._has_user_code:
            unsaved = [*self._obstacles, *(key for key, priority in priorities.items() if priority == Priority.NEVER)]
            found.update(graph.resolve(name) for key in unsaved if key in nodes for name in nodes[key].dependencies)
        graph.checkpoints = found & self._keys.keys()

    def is_saved_whole(self, key: Key) -> bool:
        return key in self._keys and (type(key) is str or self._priorities.get(key) == Priority.ALWAYS)

    def save_request(self, key: Key, steps: list[Key] | None) -> bytes | None:
        steps = steps or [key]
        self._absorb_inputs(steps)
        priority = self._priorities.get(key) if key in self._keys else Priority.NEVER
        if priority is None:
            priority = Priority.WANTED if key in self._outputs else Priority.INTERMEDIATE
        files = NO_FILES
        if self._files and (known := [it for it in steps if it in self._files]):
            named = Traits()
            for step in known:
                named.update(self._files[step])
            outputs = {self._entries[it].key: self._files[it].outputs for it in known if self._files[it].outputs}
            files = KnownFiles(named.paths, outputs)
        is_writer = bool(self._writers) and not self._writers.isdisjoint(steps)
        return identity.encode_save_request(self._job, self._receipts_of(steps), priority, files, is_writer)

    def _receipts_of(self, keys: Iterable[Key]) -> bytes:
        entries, record_keys = self._entries, self._keys
        return b"".join(
            [
                entries[it].receipt if it in entries else RECEIPT.pack(record_keys[it], 1)
                for it in keys
                if it in record_keys or (it in entries and it in self._obstacles)
            ]
        )

    def _absorb_inputs(self, steps: list[Key]) -> None:
        """Tasks get their save requests after their inputs. So an input without one will not run as planned."""
        without_request, absorbed = self._without_request, []
        pending = [name for step in steps for name in without_request.pop(step, ())]
        while pending := [name for name in dict.fromkeys(pending) if name in without_request]:
            absorbed += pending
            pending = [name for key in pending for name in without_request.pop(key)]
        if absorbed and (receipts := self._receipts_of(absorbed)):
            self._job.append(Kind.ABSORBED, records.NO_KEY, receipts)

    def label_futures(self, futures: dict[Key, Future]) -> None:
        """Gives the futures their fingerprints, for the tasks that will depend on them."""
        self._job.writer.flush()
        for key, future in futures.items():
            if hasattr(future._task, "fingerprint"):
                continue
            if fingerprint := self._fingerprints.get(key):
                future._task.fingerprint = fingerprint
                self._job.lineages.add_future(fingerprint, self._lineages.get(key, fingerprint))
            elif key in self._obstacles:
                future._task.fingerprint = self._lineages.get(key, b""), Facts(obstacle=self._obstacles[key])


class _Search:
    """Finds the tasks that must run. If one is impure, the saved results of its dependents are of another draw."""

    def __init__(self, tasks: dict[Key, Any], hits: set[Key], impure: set[Key]) -> None:
        self._tasks, self._hits, self._impure = tasks, hits, impure
        self.running: set[Key] = set()
        self.loaded: set[Key] = set()
        self.stale: set[Key] = set()
        self.lost_hits = 0
        self._dependents: dict[Key, list[Key]] = collections.defaultdict(list)
        for key, (_, inputs, _) in tasks.items() if impure else ():
            for name in inputs:
                self._dependents[name].append(key)

    def require(self, keys: list[Key]) -> None:
        stack = list(keys)
        while stack:
            key = stack.pop()
            if key in self._hits:
                self.loaded.add(key)
            elif key not in self.running:
                self.running.add(key)
                stack += self._tasks[key][1]
                if key in self._impure:
                    stack += self._invalidate_dependents(key)

    def _invalidate_dependents(self, key: Key) -> list[Key]:
        """Returns those that were to be loaded."""
        stack, needed = list(self._dependents[key]), []
        while stack:
            if (name := stack.pop()) not in self.stale:
                self.stale.add(name)
                stack += self._dependents[name]
                self.lost_hits += name in self._hits
                self._hits.discard(name)
                if name in self.loaded:
                    self.loaded.remove(name)
                    needed.append(name)
        return needed
