"""Lets the engine parse CSV for steps that stay in Python, if they need few of its columns.

One query for each file stores the file's rows on the workers, in their order. In the graph, a conversion of these rows
to pandas replaces Dask's call of its CSV reader, so the keys and the partitions do not change. All queries end before
the graph is submitted, and Dask's call stays for each file that the engine has not read. So if the engine refuses a
file, only the read is repeated.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

import dask.core
import pandas as pd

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
"""Limits how many files the engine parses at once."""


class ReadFeeder:
    """Feeds the CSV reads of one blocking computation, and holds the stored rows until :meth:`release`."""

    def __init__(self, client: Client, costs: CostModel, warn_changed: Callable[[list[str]], None]) -> None:
        """`warn_changed` gets the changes in Dask that keep the engine from a read."""
        self._client = client
        self._costs = costs
        self._warn_changed = warn_changed
        self._stored: list[Future] = []
        self._stored_bytes = 0

    def feed(self, lowered: Lowered) -> Graph:
        """The lowering pass. Runs the queries, and returns a graph whose tasks use their rows."""
        needed = _find_needed_keys(lowered)
        readers = {key: node for key, node in reading_tasks(lowered.graph).items() if key in needed}
        replacements: dict[int, Task] = {}
        for calls in group_calls(readers.values()):
            try:
                replacements |= self._feed_calls(calls)
            except (Decline, OSError) as decline:
                note_decline(str(decline))
            except InternalsChanged as change:
                note_decline(str(change))
                self._warn_changed([str(change)])
        if not replacements:
            return lowered.graph
        fed_readers = {key: replace_calls(node, replacements) for key, node in readers.items()}
        return {**lowered.graph, **fed_readers}

    def release(self) -> None:
        self._stored.clear()

    def _feed_calls(self, calls: list[Task]) -> dict[int, Task]:
        """Takes calls that belong to one `read_csv` and select the same columns. Returns a replacement for each call
        whose file the engine has read, by the `id` of the call."""
        read = csv_read_of(calls[0].func, (call.args for call in calls))
        columns = calls[0].kwargs.get("columns")

        # The engine cannot follow Dask's byte ranges, so it reads only the blocks that are whole files.
        file_calls = []
        file_blocks = []
        for call, block in zip(calls, read.blocks, strict=True):
            if block.is_first and block.is_last:
                file_calls.append(call)
                file_blocks.append(block)
        require(file_calls and type(columns) is list and columns, "blocks that are not whole files")
        read = read._replace(blocks=file_blocks, has_all_blocks=True)

        self._costs.check_fed_read(read, len(columns))
        require(not find_change("FromMapProjectable") and not read.checks_columns, "a change in Dask, or enforce")
        meta = read.sample[columns].iloc[:0]
        _require_same_floats(meta)
        read = self._reserve_memory(read)
        select, files = csv_files.select_columns(FileInspector(self._client), read, columns)

        shape = convert.Shape(meta, list(meta.dtypes), [])
        replacements = {}
        with earlier_stage():
            # There are fewer results than calls if memory is short, or if the engine refuses a file.
            for call, rows in zip(file_calls, self._store_files(read, select, files), strict=False):
                self._stored.append(rows)
                replacements[id(call)] = Task(call.key, convert.to_pandas, TaskRef(rows.key), shape)
        return replacements

    def _reserve_memory(self, read: CsvRead) -> CsvRead:
        """Limits the read to as many files as fit in the cluster's spare memory, since all their rows are held at once.
        The size of a file's text is a generous estimate for its rows."""
        bytes_per_file = csv_bytes(read) // len(read.blocks) + 1
        available_bytes = spare_bytes(self._client) - self._stored_bytes
        file_count = min(available_bytes // bytes_per_file, len(read.blocks))
        require(file_count > 0, "too little memory to hold the rows")
        self._stored_bytes += file_count * bytes_per_file
        return read._replace(blocks=read.blocks[:file_count])

    def _store_files(self, read: CsvRead, select: str, files: CsvFiles) -> Iterator[Future]:
        """Yields the stored rows of each file in order, and stops at the first file that the engine refuses."""
        running: deque[Query] = deque()
        running_max = _QUERIES_PER_THREAD * sum(self._client.nthreads().values())
        try:
            for number in range(len(files.paths)):
                tables = {csv_files.TABLE: select_files(files, [number])}
                running.append(start_store(self._client, select, tables))
                while len(running) > running_max:
                    yield self._wait_for_rows(running.popleft())
            while running:
                yield self._wait_for_rows(running.popleft())
        except (ClusterLost, FutureCancelledError):
            raise
        except StarlingError as error:
            logger.info("Python's tasks read the files, since the SQL engine has refused them: %s", error)
            csv_files.record_refusal(read)
        finally:
            # Releasing the queries cancels those that still run.
            running.clear()

    def _wait_for_rows(self, query: Query) -> Future:
        receive_rows(query)
        partitions = take_partitions(self._client, query, count=1)
        return partitions[0]


def _require_same_floats(meta: pd.DataFrame) -> None:
    """Declines floats unless pandas rounds them as the engine does. Tasks may parse other files of the same column, and
    equal text must give equal keys in a join or grouping."""
    has_floats = any(kind_of(dtype) is Kind.FLOAT for dtype in meta.dtypes)
    require(pandas_quirks.ROUNDS_PARSED_FLOATS or not has_floats, "floats before pandas 3.1")


def _find_needed_keys(lowered: Lowered) -> set[Any]:
    """Returns the keys on which the results depend. The graph may also have tasks for partitions that none needs."""
    needed = set()
    pending = list(dask.core.flatten([lowered.keys]))
    while pending:
        key = pending.pop()
        if key not in needed and key in lowered.graph:
            needed.add(key)
            pending += lowered.graph[key].dependencies
    return needed
