"""Lets the engine parse CSV for steps that stay in Python, if they need few of its columns.

A query for each file stores its rows on the workers, in their order. Their conversion takes the place of Dask's call,
so the keys and partitions of the graph stay as they are. All queries end before the graph is submitted, and Dask's call
stays for the files that the engine has not read. So a refusal repeats nothing but a read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

import dask.core

from starling._computations.entry_points import earlier_stage
from starling._dask_compat.expressions import InternalsChanged, Task, TaskRef
from starling._dask_compat.frames import CsvRead, csv_read_of
from starling._dask_compat.graphs import Graph, Lowered
from starling._dask_compat.nested_calls import replace_calls
from starling._declines import note_decline
from starling._frames import convert
from starling._frames.checks import pandas_quirks
from starling._frames.checks.self_checks import find_change
from starling._frames.decline import Decline, require
from starling._frames.dtypes import Kind, kind_of
from starling._frames.plan.costs import CostModel, spare_bytes
from starling._frames.run.loop import logger
from starling._frames.tasks.csv_tasks import csv_bytes, group_calls, reading_tasks
from starling._frames.tasks.file_inspection import FileInspector
from starling._frames.translate.rules import csv_files
from starling._frames.write.writing import select_files
from starling._sql.arrow_exchange import CsvFiles, receive_rows, start_store, take_partitions
from starling.errors import ClusterLost, FutureCancelledError, StarlingError

if TYPE_CHECKING:
    from starling._core.task import Task as Query
    from starling.client import Client
    from starling.future import Future

_QUERIES_PER_THREAD: Final = 2


class ReadFeeder:
    """Serves one blocking computation, and holds the rows that it has stored until that ends."""

    def __init__(self, client: Client, costs: CostModel) -> None:
        self._client, self._costs = client, costs
        self._stored: list[Future] = []
        self._stored_bytes = 0

    def feed(self, lowered: Lowered) -> Graph:
        """A lowering pass."""
        needed = _needed_keys(lowered)
        nodes = {key: node for key, node in reading_tasks(lowered.graph).items() if key in needed}
        replacements: dict[int, Task] = {}
        for calls in group_calls(nodes.values()):
            try:
                replacements |= self._feed_calls(calls)
            except (Decline, InternalsChanged, OSError) as decline:
                note_decline(str(decline))
        if not replacements:
            return lowered.graph
        return {**lowered.graph, **{key: replace_calls(node, replacements) for key, node in nodes.items()}}

    def release(self) -> None:
        self._stored.clear()

    def _feed_calls(self, calls: list[Task]) -> dict[int, Task]:
        """The calls have the same function and columns."""
        read, columns = csv_read_of(calls[0].func, (call.args for call in calls)), calls[0].kwargs.get("columns")
        whole = [(call, it) for call, it in zip(calls, read.blocks, strict=True) if it.is_first and it.is_last]
        require(whole and type(columns) is list and columns, "blocks that are not whole files")
        read = read._replace(blocks=[block for _, block in whole], has_all_blocks=True)
        self._costs.check_fed_read(read, len(columns))
        require(not find_change("FromMapProjectable") and not read.checks_columns, "a change in Dask, or enforce")
        example = read.sample[columns].iloc[:0]
        # Tasks may parse other files of the same column, and equal text must give equal keys.
        has_floats = any(kind_of(dtype) is Kind.FLOAT for dtype in example.dtypes)
        require(pandas_quirks.ROUNDS_PARSED_FLOATS or not has_floats, "floats before pandas 3.1")
        read = self._within_memory(read)
        select, files = csv_files.select_columns(FileInspector(self._client), read, columns)
        shape, tasks = convert.Shape(example, list(example.dtypes), []), {}
        with earlier_stage():
            for (call, _), rows in zip(whole, self._store_files(read, select, files), strict=False):
                self._stored.append(rows)
                tasks[id(call)] = Task(call.key, convert.to_pandas, TaskRef(rows.key), shape)
        return tasks

    def _within_memory(self, read: CsvRead) -> CsvRead:
        """The first files, since all their rows are held at once. Their text is a generous estimate."""
        file_bytes = csv_bytes(read) // len(read.blocks) + 1
        count = min((spare_bytes(self._client) - self._stored_bytes) // file_bytes, len(read.blocks))
        require(count > 0, "too little memory to hold the rows")
        self._stored_bytes += count * file_bytes
        return read._replace(blocks=read.blocks[:count])

    def _store_files(self, read: CsvRead, select: str, files: CsvFiles) -> Iterator[Future]:
        """The rows of each file, up to the first that the engine refuses."""
        client, running = self._client, deque["Query"]()
        running_max = _QUERIES_PER_THREAD * sum(client.nthreads().values())
        try:
            for number in range(len(files.paths)):
                running.append(start_store(client, select, {csv_files.TABLE: select_files(files, [number])}))
                while len(running) > running_max:
                    yield self._take_rows(running.popleft())
            while running:
                yield self._take_rows(running.popleft())
        except (ClusterLost, FutureCancelledError):
            raise
        except StarlingError as error:
            logger.info("Python's tasks read the files, since the engine has refused them: %s", error)
            csv_files.record_refusal(read)
        finally:
            running.clear()

    def _take_rows(self, query: Query) -> Future:
        receive_rows(query)
        return take_partitions(self._client, query, count=1)[0]


def _needed_keys(lowered: Lowered) -> set[Any]:
    """The graph may have the tasks of partitions that no result needs."""
    needed, pending = set(), list(dask.core.flatten([lowered.keys]))
    while pending:
        key = pending.pop()
        if key not in needed and key in lowered.graph:
            needed.add(key)
            pending += lowered.graph[key].dependencies
    return needed
