"""Published datasets: named values, which may contain futures, that the cluster keeps.

A dataset's first output is the pickled value, in which futures are replaced by the indices of the other outputs. A task
returns that pickle, so that the ledger stores it along with the tasks that compute the other outputs.

The publisher also makes the other outputs a share, whose name is the last piece of the value. Readers take their
futures from that share, which keeps the results for as long as any of them needs them. If an earlier
release has published the dataset without one, each reader makes a share of copies.
"""

from __future__ import annotations

import sys
import threading
import time
import uuid
import warnings
import zlib
from collections.abc import AsyncIterator, Iterator, MutableMapping, Sequence
from typing import Any, Final

from starling._core import dataset_names, event_loop, shared_names, shares, task_context
from starling._core.client_base import ClientBase
from starling._core.keys import has_token, with_suffix
from starling._core.rpc import is_awaited
from starling._core.session import Session
from starling._core.task import Task
from starling._protocol import bundle_format, serialization
from starling._protocol.call_format import StandIn
from starling._protocol.wire import Buffer
from starling.future import Future

ACTOR_PREFIX: Final = dataset_names.ACTOR_PREFIX
SHARE_PREFIX: Final = shares.PREFIX
_DURABLE: Final = b'{"durable": true}'
_DATASET_SHARES: Final = f"{SHARE_PREFIX}dataset-"
_SHARE_WAITS: Final = (0, 0.01, 0.03, 0.1, 0.3, 1.0)
"""The seconds before each attempt to open a dataset's share, which its publisher creates just after the dataset."""


class Datasets(MutableMapping[str, Any]):
    """The published datasets of a cluster, by name: the mapping behind :attr:`Client.datasets`.

    Parameters
    ----------
    client
        A client of the cluster.

    Examples
    --------
    >>> client.datasets["limits"] = [0, 10]
    >>> client.datasets.publish("limits", [0, 20], override=True)
    >>> dict(client.datasets)
    {'limits': [0, 20]}
    """

    def __init__(self, client: ClientBase) -> None:
        self._client, self._session = client, client._session

    def __setitem__(self, name: str, value: Any) -> None:
        self._check_may_block("await client.publish_dataset(value, name=name)")
        self.publish(name, value, override=False)

    def publish(self, name: str, value: Any, override: bool) -> None:
        """Publishes a value.

        Parameters
        ----------
        name
            The dataset's name: a string, a number, or a tuple of these.
        value
            Any picklable value. It may contain futures and persisted collections.
        override
            True to replace an existing dataset with this name. Otherwise that raises `KeyError`, as assignment does.
        """
        encoded = shared_names.encode(name)
        if isinstance(name, str) and name.startswith((*dataset_names.RESERVED_PREFIXES, shared_names.PREFIX)):
            raise ValueError(f"the name {name!r} is reserved: choose a name that does not begin with 'starling.'")
        pieces, outputs = dump_with_futures(value, self._session, first=1)
        if name in self:
            if not override:
                raise KeyError(f"the dataset {name!r} exists already: pass override=True, or another name")
            self._unpublish(name)
        share = f"{_share_prefix(encoded)}.{uuid.uuid4().hex}"
        # Pickle ignores a surplus buffer, and so do earlier releases.
        pieces = [*pieces, share.encode()] if outputs else pieces
        tasks = [self._session.scatter(f"dataset-{name}", pieces, _DURABLE, is_listed=False), *outputs]
        self._session.rpc("publish", name=encoded, tasks=[task.number for task in tasks])
        if outputs:
            shares.create(self._session, outputs, share)

    def __getitem__(self, name: str) -> Any:
        return event_loop.in_thread(self._load, name) if self._is_awaited() else self._load(name)

    def _load(self, name: str) -> Any:
        tasks: list[Task] = []
        # The first response gives the number of outputs, each of which needs a task.
        while (count := self._rpc("data_set", name, tasks=[task.number for task in tasks])) != len(tasks):
            tasks = [self._session.new_task(f"dataset-{name}") for _ in range(count)]
        encoded = shared_names.encode(name)
        for task in tasks[1:]:
            task.dataset = encoded
        tasks[0].wait()
        pieces = tasks[0].fetch().pieces(self._session)
        if shared := self._open_share(pieces, len(tasks) - 1):
            tasks[1:] = shared
        else:
            shares.retain_when_finished(self._session, tasks[1:], _share_prefix(encoded))
        return load_with_futures(pieces, tasks, self._client)

    def _open_share(self, pieces: Sequence[Buffer], count: int) -> list[Task] | None:
        """The tasks of a dataset's share. `None` if it has none, as one that an earlier release has published."""
        if count and bytes(pieces[-1][: len(_DATASET_SHARES)]) == _DATASET_SHARES.encode():
            for seconds in _SHARE_WAITS:
                time.sleep(seconds)
                if tasks := shares.open_tasks(self._session, bytes(pieces[-1]).decode(), count):
                    return tasks
        return None

    def __delitem__(self, name: str) -> None:
        self._check_may_block("await client.unpublish_dataset(name)")
        self._unpublish(name)

    def _unpublish(self, name: str) -> None:
        # This finds only the futures of a dataset without a share that have no copies yet.
        tasks = self._session.tasks_from(encoded := shared_names.encode(name))
        is_retained = not tasks or name not in self or shares.retain(self._session, tasks, _share_prefix(encoded))
        self._rpc("unpublish", name)
        self._drop_orphaned_shares()
        if not is_retained:
            advice = "wait for them and for a free worker before you unpublish it"
            warnings.warn(f"futures from the dataset {name!r} may lose their results: {advice}", stacklevel=3)

    def _drop_orphaned_shares(self) -> None:
        """Drops the shares of all unpublished datasets, since clients of earlier releases and of Rust leave them."""
        names = self._session.rpc("data_sets")
        prefixes = set(map(_share_prefix, names))
        for name in names:
            if name.startswith(_DATASET_SHARES) and name.rpartition(".")[0] not in prefixes:
                shares.drop(self._session, name)

    def _is_awaited(self) -> bool:
        """True in the asynchronous code of a Dask program. In Starling's own programs, the mapping always blocks."""
        return StandIn.is_used and is_awaited(self._client)

    def _check_may_block(self, alternative: str) -> None:
        if self._is_awaited():
            raise TypeError(f"the client of the datasets is asynchronous: write `{alternative}`")

    def _rpc(self, method: str, name: str, **details: Any) -> Any:
        response = self._session.rpc(method, name=shared_names.encode(name), **details)
        if response is None:
            raise KeyError(f"the dataset {name!r} was not found: client.list_datasets() has the names")
        return response

    def __contains__(self, name: object) -> bool:
        return name in self._names()

    def __iter__(self) -> Iterator[str]:
        self._check_may_block("async for")
        return iter(self._names())

    def __aiter__(self) -> AsyncIterator[str]:
        if not self._client.asynchronous:
            raise TypeError("the client of the datasets is not asynchronous: write `for`")
        return self._iterate_async()

    async def _iterate_async(self) -> AsyncIterator[str]:
        for name in await event_loop.in_thread(self._names):
            yield name

    def __len__(self) -> int:
        self._check_may_block("len(await client.list_datasets())")
        return len(self._names())

    def _names(self) -> list[Any]:
        return dataset_names.published(self._session.rpc("data_sets"))


def _share_prefix(encoded_name: str) -> str:
    """How the names of a dataset's shares begin. The dataset's own name may be too long for that."""
    return f"{_DATASET_SHARES}{zlib.crc32(encoded_name.encode()):08x}"


def dump_with_futures(value: Any, session: Session, first: int) -> tuple[list[Buffer], list[Task]]:
    """Pickles a value, with its futures replaced by indices from `first`. Returns the buffers and the futures'
    tasks. A trailer says that a last task follows, which holds the modules that they need."""
    numbers: dict[Task, int] = {}

    def reduce_future(future: Future) -> tuple[Any, ...]:
        if future._task._session is not session:
            raise ValueError(f"{future.key} is a future of another client: use that client")
        return _future, (numbers.setdefault(future._task, first + len(numbers)), future.key, future._task.is_named)

    pieces, tasks = serialization.dumps_with_futures(value, reduce_future), list(numbers)
    session.deferrals.submit_now(tasks)
    # The cluster keeps no tasks for a value of a queue or variable that has no futures.
    if (first or tasks) and (holder := session.code.holder_for(session, pieces, tasks)):
        return [bundle_format.with_trailer(pieces[0], b""), *pieces[1:]], [*tasks, holder]
    return pieces, tasks


def load_with_futures(pieces: Sequence[Buffer], tasks: list[Task], client: ClientBase) -> Any:
    """The inverse of :func:`dump_with_futures`. `tasks` has the client's task for each number."""
    if bundle_format.trailer_of(pieces[0]) is not None:
        _adopt_modules(tasks[:-1], tasks[-1], client._session)
    _loading.client, _loading.tasks, _loading.suffix = client, tasks, None
    try:
        value = serialization.loads(pieces)
    finally:
        del _loading.client, _loading.tasks
    if _loading.suffix is None or "dask" not in sys.modules:
        return value
    from starling.dask import follow_futures

    return follow_futures(value)


def _adopt_modules(tasks: list[Task], holder: Task, session: Session) -> None:
    """Passes the publisher's modules on to the dependents of these tasks, and to a running task. A program outside a
    task never imports them."""
    holder.wait()
    bundle = session.code.adopt(holder, holder.fetch().pieces(session)[0])
    for task in tasks:
        task.code = holder
    if (slot := task_context.current_slot()) is not None:
        slot.add_modules(bundle)


class _Loading(threading.local):
    """The dataset that this thread loads."""

    client: ClientBase
    tasks: list[Task]
    suffix: str | None
    """The suffix added to keys that collided with existing futures, if any did."""


_loading = _Loading()


def _future(number: int, key: Any, is_named: bool = False) -> Future:
    """Referenced by pickles: the future of the output with this number."""
    session = _loading.client._session
    task = _loading.tasks[number]
    # Dask graphs refer to a future by its key, so a second task with this key would shadow the first.
    task.is_named = is_named or not has_token(key)
    if task.is_named and session.is_taken(key, task):
        _loading.suffix = _loading.suffix or uuid.uuid4().hex
        key = with_suffix(key, _loading.suffix)
    task.key = key
    task = session.find(key) or task
    session.name(key, task)
    return Future(task, _loading.client, key)
