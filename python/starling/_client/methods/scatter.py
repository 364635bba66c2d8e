"""`Client.scatter`: sends local data to workers."""

from __future__ import annotations

import sys
import uuid
import weakref
from collections.abc import Iterable, Iterator
from typing import Any, Final

from starling._client import gathering
from starling._client.methods.submit import SubmitMethods, _argument
from starling._core import plain_results
from starling._core.event_loop import awaitable
from starling._core.task import Task
from starling._core.task_options import _options
from starling._protocol import call_format, serialization
from starling._protocol.wire import Buffer
from starling.errors import KilledWorker
from starling.future import Future, futures_of, wait_for

_TOKENIZED_BYTES_MAX: Final = 1024 * 1024
"""Dask's token of a value with a larger pickle, not counting its arrays, takes many times as long as sending it."""
_fingerprints: Final[weakref.WeakKeyDictionary[Task, str]] = weakref.WeakKeyDictionary()
"""For the scattered values that have Dask's key, a hash of what that may ignore: the options, and the value."""


class ScatterMethods(SubmitMethods):
    """A mixin of :class:`starling.Client`."""

    @awaitable
    def scatter(
        self,
        data: Any,
        workers: str | Iterable[str] | None = None,
        broadcast: bool = False,
        direct: bool | None = None,
        hash: bool = True,
        timeout: float | str | None = None,
        asynchronous: bool | None = None,
    ) -> Any:
        """Sends data to the workers, and returns futures in the same structure as `data`.

        If the workers holding a value are lost, the client sends it again.

        Parameters
        ----------
        data
            A list, tuple, set or dict of values, or a single value. A dict's keys become the keys of its futures,
            unless other futures already use them. An instance of a subclass, such as a `Counter` or a named tuple, is
            a single value.
        workers
            Worker names, hosts or addresses. The default is all workers.
        broadcast
            True to send each value to every worker.
        hash
            True to derive keys from a hash of the data, so that equal values share one future. Once Dask is imported,
            the hash of an array, or of a value of up to 1 MiB, is Dask's token.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        direct
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> [numbers] = client.scatter([[1, 2, 3]])
        >>> client.submit(sum, numbers).result()
        6
        """
        options = _options(workers, None, None, 0, False, broadcast=broadcast)
        if type(data) is dict:
            futures: Any = {key: self._scatter(value, options, hash, key) for key, value in data.items()}
            all_futures = list(futures.values())
        elif type(data) in (list, tuple, set, frozenset, range) or isinstance(data, Iterator):
            all_futures = [self._scatter(value, options, hash) for value in data]
            futures = gathering.same_container(data, all_futures)
        else:
            futures = self._scatter(data, options, hash)
            all_futures = [futures]
        wait_for(all_futures, timeout, len(all_futures))
        for future in all_futures:
            if future._task.failure is not None:
                raise plain_results.exception(future._task.failure)
        return futures

    def _scatter(self, value: Any, options: bytes, may_share: bool, key: Any = None) -> Future:
        future = self._send_value(value, options, may_share, key)
        self._journal().note_data(future._task, value)
        return future

    def _send_value(self, value: Any, options: bytes, may_share: bool, key: Any) -> Future:
        try:
            pieces = serialization.dumps(value)
        except TypeError:
            if hasattr(value, "__dask_graph__") and futures_of(value):
                # A task assembles a persisted collection from the results of its futures.
                key = None if self._session.is_taken(key) else key
                return self._submit(call_format.pickle_function(_argument), (value,), {}, key, may_share, options)
            if not self._runs_in_threads:
                raise
            return self._scatter_unpicklable(value, options, key)
        if key is None:
            name = type(value).__name__
            has_token = may_share and "dask" in sys.modules and len(pieces[0]) <= _TOKENIZED_BYTES_MAX
            if has_token and (task := self._scatter_by_token(value, pieces, options)) is not None:
                return Future(task, self)
            same = call_format.PickledFunction(name, options, False).key(pieces) if may_share else None
            key = same or f"{name}-{uuid.uuid4()}"
            if found := self._session.usable(self._session.find_all([key])):
                return Future(found[key], self)
            return Future(self._session.scatter(key, pieces, options), self)
        task = self._session.scatter(f"{key}-{uuid.uuid4()}" if self._session.is_taken(key) else key, pieces, options)
        task.is_named = True
        return Future(task, self)

    def _scatter_by_token(self, value: Any, pieces: list[Buffer], options: bytes) -> Task | None:
        """Scatters a value under the key that Dask gives it. `None` if there is none, or if it is taken."""
        from dask.base import tokenize

        try:
            key = f"{type(value).__name__}-{tokenize(value)}"
        except Exception:
            return None
        # Only the token of a plain array is known to cover its data. A class may define one that does not.
        is_array = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None) and not value.dtype.hasobject
        fingerprint = call_format.PickledFunction("", options, False).key(pieces[:1] if is_array else pieces)
        if found := self._session.usable(self._session.find_all([key])):
            return found[key] if _fingerprints.get(found[key]) == fingerprint else None
        task = self._session.scatter(key, pieces, options)
        # Another value may get this key later, so the keys of dependents must not rely on it.
        _fingerprints[task], task.is_named = fingerprint, True
        return task

    def _scatter_unpicklable(self, value: Any, options: bytes, key: Any) -> Future:
        """Scatters an unpicklable value with `processes=False`: a task in this process picks it up and returns it."""
        token = uuid.uuid4().hex
        if key is None or self._session.is_taken(key):
            key = f"{type(value).__name__ if key is None else key}-{token}"
        _unpicklable_values[token] = value
        future = self._submit(call_format.pickle_function(_take_handed), (token,), {}, key, False, options)
        future._task.when_done(lambda: _unpicklable_values.pop(token, None))
        return future


_unpicklable_values: dict[str, Any] = {}
"""Unpicklable scattered values, held until their tasks complete."""


def _take_handed(token: str) -> Any:
    if token not in _unpicklable_values:
        raise KilledWorker("a scattered value that cannot be pickled was lost with its worker: scatter it again")
    return _unpicklable_values[token]
