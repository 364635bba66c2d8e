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
from starling._graph.target import TargetCluster
from starling._resume.dask_io.outputs import NO_RECORD
from starling._resume.fingerprints import identity, rules
from starling._resume.fingerprints.describing import NOT_A_TASK, Describer, Description
from starling._resume.fingerprints.hashing import HashedFacts
from starling._resume.fingerprints.identity import NO_TRAITS, JournalEntry, Traits
from starling._resume.hit_search import HitSearch
from starling._resume.journal import records
from starling._resume.journal.records import RECEIPT, RecordKind, digest, in_epoch
from starling._resume.journal.save_requests import NO_FILES, KnownFiles, Outputs, Priority
from starling._resume.journal_run import JournalRun
from starling.future import Future

_ALWAYS_SAVED_DEPENDENTS_MIN: Final = 8
"""An impure result with this many dependents is always saved, which costs little compared with sending it to them."""
_REDRAWN: Final = "an impure task that they depend on had to run again; dask.annotate(resume=True) always saves it"
_SHUFFLE_READERS: Final = ("plan_reads", "shuffle_read")
"""The names of the functions on the reading side of a shuffle."""


class ResumePlan(OutputSaver):
    """The fingerprints of a graph's tasks, and their save requests.

    The constructor replaces the hits in the graph by loading tasks, and may wait for workers to verify saved results.
    """

    observes_tasks = True

    def __init__(self, job: JournalRun, graph: TaskGraph, target: TargetCluster) -> None:
        self._job = job
        self._graph = graph
        self._session = target.session
        # Whether a key is ambiguous depends on its task's inputs. So this must come before loading tasks, which have
        # no inputs, replace any tasks.
        if (job.is_resuming and graph.keeps_futures) or target.session.find_all(graph.nodes):
            look_up_futures(graph, target)
        existing = graph.existing
        graph.existing = {}
        describer = Describer(job, target.session, graph.nodes, existing)
        self._tasks = _describe_graph(describer, graph)
        """The description of each needed node, in topological order."""
        self._has_user_code = describer.hasher.has_user_code
        job.check_environment()

        self._wanted = {graph.resolve(key) for key in graph.wanted}
        """The keys of the tasks whose results the caller wants, with aliases resolved."""
        self._fingerprints: dict[Key, bytes] = {}
        """What each node contributes to the fingerprints of its dependents. It includes the epoch and the draw."""
        self._value_keys: dict[Key, bytes] = {}
        """The key under which the result of each resumable task is saved. A task loses it when it becomes a loader."""
        self._obstacles: dict[Key, str] = {}
        """The reason for each task that runs in each run."""
        self._occurrence_suffixes: dict[Key, bytes] = {}
        """The encoded occurrence numbers of each task that repeats an equal one."""
        self._entries: dict[Key, JournalEntry] = {}
        """In a first run, only the tasks that have files or an obstacle have an entry."""
        self._file_traits: dict[Key, Traits] = {}
        """The traits of each task that names files or has known outputs."""
        self._inputs_until_requested: dict[Key, Sequence[Key]] = {}
        """The inputs of each task that must run. A task is removed when it gets its save request."""
        self._value_traits: dict[Key, Traits] = {}
        """The traits of each value or future that contains paths."""
        self._priorities: dict[Key, int] = {}
        """The priorities that differ from the default, which `save_request` chooses."""
        self._impure: set[Key] = set()
        self._redrawn: set[Key] = set()
        """The impure tasks that run again in a resumed run."""
        self._lineages: dict[Key, bytes] = {}
        """In a first run, only tasks with an obstacle are here. The lineages of the others are their fingerprints."""
        self._running: set[Key] = set()
        """In a resumed run: the nodes that the last search has found to be needed and not saved."""

        self._apply_annotations()
        with job.lock:
            try:
                self._assign_fingerprints(self._tasks, occurrences_in_graph={})
                self._assign_lineages()
                self._resume(describer)
            finally:
                job.effects.planned.clear()
        self._choose_priorities()
        self._writers = self._find_known_writers()
        # The graph refers to this object, and a cycle would delay the release of its tasks.
        del self._graph, self._tasks

    def _apply_annotations(self) -> None:
        """Applies the annotation `resume` of the tasks, and that of a `dask.annotate` around the computation."""
        graph = self._graph
        annotations: dict[Key, object] = {}
        outer = identity.current_annotation()
        if outer is not None:
            # `True` saves only the wanted results, and `False` opts all tasks out.
            annotated_keys = self._wanted if outer else self._tasks
            annotations = dict.fromkeys(annotated_keys, bool(outer))
        for key, value in (graph.annotations.get("resume") or {}).items():
            annotations[graph.resolve(key)] = value
        for key, value in annotations.items():
            # Dask gives the tasks without an annotation a placeholder object.
            if not isinstance(value, int) or key not in self._tasks:
                continue
            if value:
                self._priorities[key] = Priority.ALWAYS
            else:
                self._obstacles[key] = identity.OPTED_OUT
        if graph.options.get("actors") not in (None, False):
            self._obstacles.update(dict.fromkeys(self._tasks, "the computation has actors"))

    def _find_known_writers(self) -> set[Key]:
        writers = set()
        for key, (_, _, traits) in self._tasks.items():
            if traits is not None and (traits.outputs or rules.is_writer_obstacle(traits.obstacle)):
                writers.add(key)
        return writers

    # Fingerprints.

    def _assign_fingerprints(self, keys: Iterable[Key], occurrences_in_graph: dict[bytes, int] | None = None) -> None:
        """Computes the fingerprints of `keys`, which are in topological order, or finds their obstacles.

        The first call passes an empty `occurrences_in_graph`, and numbers equal tasks. Later calls reuse the numbers.
        """
        # The loop runs for each task of a large graph. So it uses local names, and calls no method for a plain task.
        tasks = self._tasks
        fingerprints = self._fingerprints
        get_fingerprint = fingerprints.__getitem__
        value_keys = self._value_keys
        wanted = self._wanted
        obstacles = self._obstacles
        value_traits = self._value_traits
        suffixes = self._occurrence_suffixes
        salt = self._job.fingerprint_salt(self._session.code)
        occurrences_in_run = self._job.occurrences
        is_resuming = self._job.is_resuming

        for key in keys:
            local_id, inputs, traits = tasks[key]
            if local_id is None:
                self._assign_to_alias(key, inputs[0])
                continue
            if inputs is NOT_A_TASK:
                self._assign_to_value(key, local_id, traits)
                continue

            if value_traits and not value_traits.keys().isdisjoint(inputs):
                traits = self._add_paths_of_values(traits, inputs)
            if traits is None:
                traits = NO_TRAITS
            elif traits.obstacle:
                obstacles[key] = traits.obstacle
            if obstacles and key in obstacles:
                continue
            try:
                fingerprint = digest(b"".join([local_id, salt, *map(get_fingerprint, inputs)]))
            except KeyError:
                obstacles[key] = self._find_inherited_obstacle(inputs)
                continue

            if occurrences_in_graph is not None:
                # Equal tasks with two keys are two executions, and so are two submissions of an impure or wanted task.
                in_graph = occurrences_in_graph.get(fingerprint, -1) + 1
                occurrences_in_graph[fingerprint] = in_graph
                in_run = 0
                if traits.is_impure or key in wanted:
                    token = hash(fingerprint) + in_graph
                    in_run = occurrences_in_run.get(token, -1) + 1
                    occurrences_in_run[token] = in_run
                if in_graph or in_run:
                    suffixes[key] = b" %d %d" % (in_graph, in_run)
                    fingerprint = digest(fingerprint + suffixes[key])
            elif key in suffixes:
                fingerprint = digest(fingerprint + suffixes[key])

            if is_resuming or traits.paths or traits.outputs or traits.input_stamps:
                self._assign_with_history(key, fingerprint, traits)
            else:
                # In a first run, the epoch and the draw are 1, and leave the fingerprint as it is.
                fingerprints[key] = fingerprint
                value_keys[key] = fingerprint
            if traits.is_impure:
                self._impure.add(key)

    def _assign_to_alias(self, key: Key, target: Key) -> None:
        if target in self._fingerprints:
            self._fingerprints[key] = self._fingerprints[target]
        if target in self._obstacles:
            self._obstacles[key] = self._obstacles[target]
        if target in self._value_traits:
            self._value_traits[key] = self._value_traits[target]
        if key in self._obstacles:
            self._fingerprints.pop(key, None)

    def _assign_to_value(self, key: Key, fingerprint: bytes, traits: Traits | None) -> None:
        """Handles a value in the graph, or a future."""
        if traits is not None and traits.obstacle:
            self._obstacles[key] = traits.obstacle
        elif key not in self._obstacles:
            self._fingerprints[key] = fingerprint
            if traits is not None:
                self._value_traits[key] = traits

    def _add_paths_of_values(self, traits: Traits | None, inputs: Iterable[Key]) -> Traits:
        """Returns a copy of a task's traits, in which the paths in the values that it takes count as its arguments."""
        merged = Traits().merge(traits or NO_TRAITS)
        for input_key in inputs:
            merged.update(self._value_traits.get(input_key, NO_TRAITS))
        return merged

    def _find_inherited_obstacle(self, inputs: Iterable[Key]) -> str:
        """Returns the obstacle for a task that has an input without a fingerprint."""
        for input_key in inputs:
            if input_key in self._obstacles:
                return self._obstacles[input_key]
        return "the graph has a cycle"

    def _assign_with_history(self, key: Key, fingerprint: bytes, traits: Traits) -> None:
        """Completes a task's fingerprint with the stamps of its inputs, its epoch and its draw."""
        job = self._job
        entry = self._entries.get(key)
        # A task that runs only since its result was not saved keeps its epoch, although its effects are rolled back.
        if (
            entry is None
            or key not in self._running
            or entry.key != identity.add_input_stamps(job, fingerprint, traits)
        ):
            entry = identity.locate(job, self._session, fingerprint, traits)
            self._entries[key] = entry
        if traits.paths or traits.outputs:
            self._file_traits[key] = traits
        if entry.effects is not None:
            job.effects.planned.add(entry.effects)
        value_key = entry.value_key
        draw = self._choose_draw(key, value_key) if traits.is_impure else 1
        self._value_keys[key] = value_key
        self._fingerprints[key] = in_epoch(value_key, draw)

    def _choose_draw(self, key: Key, value_key: bytes) -> int:
        """Returns the run whose result of an impure task counts. A result of an earlier draw is dropped."""
        contents = self._job.contents
        draw = contents.draws.get(value_key, 1)
        if key in self._redrawn:
            draw = self._job.run
        saved = contents.values.get(value_key)
        if saved is None:
            return draw
        if saved.run >= draw:
            return saved.run
        del contents.values[value_key]
        return draw

    def _assign_lineages(self) -> None:
        """Hashes the tasks like their fingerprints, but with the lineages of their inputs."""
        job = self._job
        if not job.is_resuming and not self._obstacles:
            return
        lineages, salt = self._lineages, job.fingerprint_salt(self._session.code)
        for key, (local_id, inputs, traits) in self._tasks.items():
            if not job.is_resuming and key not in self._obstacles:
                continue
            input_lineages = []
            for input_key in inputs:
                input_lineages.append(lineages.get(input_key) or self._fingerprints.get(input_key, b""))
            if local_id is None:
                lineages[key] = input_lineages[0]
            elif inputs is NOT_A_TASK:
                lineages[key] = job.lineages.of_futures.get(local_id, local_id)
            else:
                lineage = digest(b"".join([local_id, salt, *input_lineages]))
                if key in self._obstacles:
                    lineages[key] = self._create_unresumable_entry(key, lineage).key
                else:
                    lineages[key] = self._complete_lineage(key, lineage, traits or NO_TRAITS)

    def _complete_lineage(self, key: Key, lineage: bytes, traits: Traits) -> bytes:
        """Adds a resumable task's occurrence numbers, and the stamps that its inputs had in the first run."""
        if key in self._occurrence_suffixes:
            lineage = digest(lineage + self._occurrence_suffixes[key])
        return self._job.lineages.add_first_stamps(lineage, traits.input_stamps)

    def _create_unresumable_entry(self, key: Key, lineage: bytes) -> JournalEntry:
        """Gives a task with an obstacle an entry, by which a later run finds its effects."""
        job = self._job
        lineage += identity.ALWAYS_RUNS
        occurrence = job.occurrences.get(hash(lineage), -1) + 1
        job.occurrences[hash(lineage)] = occurrence
        entry = JournalEntry(digest(lineage + b" %d" % occurrence), job.run)
        self._entries[key] = entry
        return entry

    # Hits.

    def _resume(self, describer: Describer) -> None:
        """Replaces the hits by loading tasks, prepares the files for the other tasks, and updates the summary."""
        job = self._job
        # Aliases, values and futures do not count as tasks.
        task_keys = []
        for key, (local_id, inputs, _) in self._tasks.items():
            if local_id is not None and inputs is not NOT_A_TASK:
                task_keys.append(key)
        running = task_keys
        needed: Iterable[Key] = self._tasks
        reasons: collections.Counter[str] = collections.Counter()
        if job.is_resuming:
            lost_hits = self._load_hits(describer.hasher.user_names)
            needed = self._running
            running = [key for key in task_keys if key in self._running]
            if lost_hits:
                reasons[_REDRAWN] = lost_hits
            self._claim_effects()
            job.lineages.record({self._entries[key].key: self._lineages[key] for key in running})
            self._count_volatile(running, reasons)
        for key in needed:
            _, inputs, _ = self._tasks[key]
            self._inputs_until_requested[key] = inputs

        self._prepare_files(running)
        if self._obstacles:
            reasons.update(self._obstacles[key] for key in running if key in self._obstacles)
        self._report_first_difference(describer, running)
        job.summary.count(reasons, tasks=len(task_keys), resumed=len(task_keys) - len(running))
        job.writer.flush()

    def _load_hits(self, user_functions: set[str]) -> int:
        """Puts loading tasks into the graph, and sets `_running`.

        Returns the number of saved results that are invalid because an impure task must run again.
        """
        job = self._job
        lost_hits = 0
        while True:
            search, loaders = self._search_hits()
            self._running = search.running
            lost_hits += search.lost_hits
            lineages = (self._lineages[key] for key in search.running if key in self._entries)
            have_files_changed = job.policy.prepare(self._session, lineages, user_functions)
            if not have_files_changed:
                break
            # A rollback may have changed the files of tasks that were to be skipped.
            job.effects.planned.clear()
            self._assign_fingerprints(self._tasks)

        loading_tasks = {}
        for key in search.loaded:
            loader = loaders[self._value_keys.pop(key)]
            loading_tasks[key] = Task(key, loader.function, *loader.args, **loader.kwargs)
        if loading_tasks:
            self._graph.nodes = {**self._graph.nodes, **loading_tasks}
        self._begin_new_draws(search)
        return lost_hits

    def _search_hits(self) -> tuple[HitSearch, dict[bytes, rules.BoundCall]]:
        """Finds the nearest readable saved results. Also returns the calls that load them, by their value keys."""
        job = self._job
        value_keys = self._value_keys
        saved = {key for key, value_key in value_keys.items() if value_key in job.contents.values}
        search = HitSearch(self._tasks, saved - self._running, self._impure)
        loaders = {}
        pending = list(self._graph.wanted)
        while pending:
            search.require(pending)
            loaders = job.hits.create_loaders(self._session, [value_keys[key] for key in search.loaded])
            # The search continues from the results that cannot be read.
            pending = [key for key in search.loaded if value_keys[key] not in loaders]
            search.discard_hits(pending)
        return search, loaders

    def _begin_new_draws(self, search: HitSearch) -> None:
        """Gives the impure tasks that run again, and their dependents, new fingerprints, and records the draws."""
        self._redrawn = self._impure & search.running
        affected = [key for key in self._tasks if key in search.stale or key in self._redrawn]
        self._assign_fingerprints(affected)
        draws = b"".join(self._value_keys[key] for key in self._redrawn if key in self._value_keys)
        if draws:
            self._job.append(RecordKind.DRAWS, records.NO_KEY, draws)

    def _claim_effects(self) -> None:
        """Keeps the effects of the tasks that are skipped."""
        effects = self._job.effects
        for key, entry in self._entries.items():
            if entry.effects is not None and key not in self._running and entry.effects not in effects.repeated:
                effects.claim(entry.effects)

    def _count_volatile(self, running: Iterable[Key], reasons: collections.Counter[str]) -> None:
        """Counts the tasks that, as a worker has found in an earlier run, must always run."""
        volatile = self._job.contents.volatile
        if not volatile:
            return
        for key in running:
            if key in self._value_keys and (reason := volatile.get(self._entries[key].key)):
                reasons[reason] += 1

    def _prepare_files(self, running: Sequence[Key]) -> None:
        """Tells the file tracker which known writes run and which are skipped, and whether tasks may read targets."""
        files = self._job.files
        running_outputs, skipped_outputs = self._split_outputs(running)
        if running:
            files.omitted_calls.check_tasks()
        files.prepare_writes(running_outputs, skipped_outputs)
        if running and not running_outputs and not skipped_outputs:
            files.prepare_unknown_reads()
        elif self._has_user_code and any(output is not NO_RECORD for output in running_outputs):
            # The records tell only which local targets the user's functions read.
            files.prepare_unknown_reads(only_remote=True)

    def _split_outputs(self, running: Sequence[Key]) -> tuple[list[Outputs], list[Outputs]]:
        """Returns the known outputs of the tasks that run, and those of the skipped tasks."""
        outputs_by_key = {}
        for key, (_, _, traits) in self._tasks.items():
            if traits is not None and traits.outputs:
                outputs_by_key[key] = traits.outputs
        if not outputs_by_key:
            return [], []
        running_outputs: list[Outputs] = []
        for key in running:
            running_outputs += outputs_by_key.pop(key, ())
        skipped_outputs = list(itertools.chain.from_iterable(outputs_by_key.values()))
        return running_outputs, skipped_outputs

    def _report_first_difference(self, describer: Describer, running: Iterable[Key]) -> None:
        """Records the samples, and names the first running one that differs from the previous run in the summary."""
        differing = {key for key in describer.samples if self._compare_sample(key)}
        if not differing:
            return
        for key in running:
            if key not in differing:
                continue
            name = describer.user_functions.get(key) or key_split(layer_of(key))
            # Dask's last task only collects the results.
            if name.startswith("finalize"):
                continue
            if name:
                self._job.hits.report_difference(name)
            return

    def _compare_sample(self, key: Key) -> bool:
        """True if the task's function or arguments differ from those of its counterpart in the previous run."""
        if key not in self._fingerprints:
            return False
        local_id, _, _ = self._tasks[key]
        if local_id is None:
            return False
        label = key_split(layer_of(key))
        return self._job.hits.compare_sample(label, digest(local_id))

    # Save requests.

    def _choose_priorities(self) -> None:
        if self._impure:
            input_lists = [inputs for _, inputs, _ in self._tasks.values()]
            dependent_counts = collections.Counter(itertools.chain.from_iterable(input_lists))
            if self._graph.keeps_futures or max(dependent_counts.values(), default=0) > 1:
                self._prioritize_shared_draws(dependent_counts)
        for key, traits in self._file_traits.items():
            if traits.outputs and key in self._value_keys:
                self._priorities[key] = Priority.ALWAYS
        self._exclude_shuffles(self._graph.nodes)

    def _prioritize_shared_draws(self, dependent_counts: collections.Counter[Key]) -> None:
        """Raises the priority of the first result, from each impure task on, that is used more than once.

        If that result is not saved, a later run must draw again, which invalidates the results of all its dependents.
        """
        graph = self._graph
        # The caller is one user of a wanted result. If it keeps the future, later graphs may be another.
        uses_of_wanted = 2 if graph.keeps_futures else 1
        unshared_draws: set[Key] = set()
        for key, (local_id, inputs, _) in self._tasks.items():
            if key not in self._impure and unshared_draws.isdisjoint(inputs):
                continue
            uses = dependent_counts[key]
            if key in self._wanted:
                uses += uses_of_wanted
            if uses < 2:
                unshared_draws.add(key)
                continue
            has_many_dependents = dependent_counts[key] >= _ALWAYS_SAVED_DEPENDENTS_MIN
            priority = Priority.ALWAYS if has_many_dependents else Priority.SHARED_DRAW
            is_alias = local_id is None
            task_key = graph.resolve(key) if is_alias else key
            self._priorities.setdefault(task_key, priority)

    def _exclude_shuffles(self, nodes: Mapping[Key, Any]) -> None:
        """The client rewrites shuffles to fit the cluster, so their steps may have other values in each run."""
        for key, node in nodes.items():
            if not isinstance(node, Task) or not node.block_fusion:
                continue
            writes = writes_of(node)
            if writes is not None:
                self._priorities[key] = Priority.NEVER
                for write in writes:
                    self._priorities[self._graph.resolve(write)] = Priority.NEVER
            elif bundle_of(node) or getattr(node.func, "__name__", "") in _SHUFFLE_READERS:
                self._priorities[key] = Priority.NEVER

    def mark_checkpoints(self, graph: TaskGraph, target: TargetCluster) -> None:
        """Marks the results that must be saved, and the last ones that can be saved before a write or a shuffle.

        The latter are likely to be worth a task of their own only if the graph has functions of the user.
        """
        priorities = self._priorities
        checkpoints = {key for key, priority in priorities.items() if priority >= Priority.SHARED_DRAW}
        if self._has_user_code:
            never_saved = [key for key, priority in priorities.items() if priority == Priority.NEVER]
            for key in [*self._obstacles, *never_saved]:
                if key in graph.nodes:
                    checkpoints.update(map(graph.resolve, graph.nodes[key].dependencies))
        graph.checkpoints = checkpoints & self._value_keys.keys()

    def is_saved_whole(self, key: Key) -> bool:
        if key not in self._value_keys:
            return False
        # The blocks of a collection have tuples as keys. A string is the key of a single value, such as a delayed one.
        return type(key) is str or self._priorities.get(key) == Priority.ALWAYS

    def save_request(self, key: Key, steps: list[Key] | None) -> bytes | None:
        steps = steps or [key]
        self._absorb_inputs(steps)
        if key not in self._value_keys:
            priority: int = Priority.NEVER
        elif key in self._priorities:
            priority = self._priorities[key]
        elif key in self._wanted:
            priority = Priority.WANTED
        else:
            priority = Priority.INTERMEDIATE
        files = NO_FILES
        if self._file_traits and not self._file_traits.keys().isdisjoint(steps):
            files = self._collect_files(steps)
        is_writer = bool(self._writers) and not self._writers.isdisjoint(steps)
        return identity.encode_save_request(self._job, self._encode_receipts(steps), priority, files, is_writer)

    def _collect_files(self, steps: Iterable[Key]) -> KnownFiles:
        """Merges the paths and the known outputs of a fused task's steps."""
        merged = HashedFacts()
        outputs = {}
        for step in steps:
            if (traits := self._file_traits.get(step)) is None:
                continue
            merged.update(traits)
            if traits.outputs:
                outputs[self._entries[step].key] = traits.outputs
        return KnownFiles(merged.paths, outputs)

    def _encode_receipts(self, keys: Iterable[Key]) -> bytes:
        """Joins the receipts of these tasks. Loading tasks, aliases and values have none."""
        receipts = []
        for key in keys:
            if key in self._entries:
                if key in self._value_keys or key in self._obstacles:
                    receipts.append(self._entries[key].receipt)
            elif key in self._value_keys:
                # This is a first run, in which all epochs are 1.
                receipts.append(RECEIPT.pack(self._value_keys[key], 1))
        return b"".join(receipts)

    def _absorb_inputs(self, steps: list[Key]) -> None:
        """Records the receipts of the inputs of these steps that a later pass has rewritten.

        Tasks get their save requests after their inputs. So an input that has none yet will not run as planned, and no
        worker will write its receipt.
        """
        unrequested = self._inputs_until_requested
        inputs: list[Key] = []
        for step in steps:
            inputs += unrequested.pop(step, ())
        absorbed = []
        # This is a breadth-first search: the loop also visits the keys that it appends.
        for key in inputs:
            if key in unrequested:
                absorbed.append(key)
                inputs += unrequested.pop(key)
        if absorbed and (receipts := self._encode_receipts(absorbed)):
            self._job.append(RecordKind.ABSORBED, records.NO_KEY, receipts)

    def label_futures(self, futures: dict[Key, Future]) -> None:
        """Gives the futures their fingerprints, for the tasks that will depend on them."""
        self._job.writer.flush()
        for key, future in futures.items():
            task = future._task
            if hasattr(task, "fingerprint"):
                continue
            if fingerprint := self._fingerprints.get(key):
                task.fingerprint = fingerprint
                self._job.lineages.add_future(fingerprint, self._lineages.get(key, fingerprint))
            elif key in self._obstacles:
                lineage = self._lineages.get(key, b"")
                task.fingerprint = (lineage, HashedFacts(obstacle=self._obstacles[key]))


def _describe_graph(describer: Describer, graph: TaskGraph) -> dict[Key, Description]:
    try:
        return describer.describe_all(graph.wanted)
    except Exception as error:
        # The graph can still be computed, and the summary says why it is not resumed.
        traits = Traits(obstacle=f"the graph cannot be hashed ({error!r})")
        return dict.fromkeys(graph.wanted, (b"", (), traits))
