"""Actors: stateful objects that live in a dedicated process on a worker, and the handles that call their methods."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import sys
import threading
import uuid
import warnings
import weakref
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar

from starling import errors
from starling._core import open_clients, plain_results, task_context, thread_context
from starling._core.callbacks import wait_for_callback
from starling._core.client_base import ClientBase
from starling._core.durations import deadline
from starling._core.task import PENDING, Task
from starling._protocol import call_format, serialization, wire
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client

_T = TypeVar("_T")

_CALLS_MAX: Final = 4096
"""The maximum number of outstanding calls from one process to one actor. Further calls block."""
_LABEL_MAX: Final = 48
_KEEPS_SLOT_SECONDS: Final = 1.0
"""How long a task keeps its slot while waiting for an actor, which may need that slot itself."""


class ActorRestartedWarning(RuntimeWarning):
    """An actor was restarted after its process or worker died. Its previous state is lost."""


class ActorInfo(NamedTuple):
    """A handle's description of its actor, which can be loaded without importing the actor's class."""

    name: str
    type_name: str
    methods: frozenset[str]
    incarnation: str
    """Differs after each restart."""
    address: str
    python: tuple[int, int]
    kept_as: str | None = None
    """For a named actor: the dataset that exists until it is stopped."""


class _Ownership(NamedTuple):
    client: ClientBase
    inputs: list[call_format.Input]
    """The constructor's inputs. A restart needs them again, and they may include other actors that this one uses."""
    attributes: list[str]
    """The public attributes of the actor's class."""


_tasks: weakref.WeakValueDictionary[str, Task] = weakref.WeakValueDictionary()
"""The tasks of the actors that this process has submitted, by the actors' names."""
_owners: weakref.WeakKeyDictionary[Task, _Ownership] = weakref.WeakKeyDictionary()
_windows: weakref.WeakValueDictionary[str, threading.Semaphore] = weakref.WeakValueDictionary()
_outstanding_calls: dict[Task, Actor] = {}
"""The outstanding calls. Each keeps its actor alive."""
hosted: dict[tuple[object, str], Any] = {}
"""The objects of the actors in this process, by :func:`hosted_key`."""


def hosted_key(name: str) -> tuple[object, str]:
    """The key under which an actor finds its own instance. It differs for other slots in the same process."""
    return thread_context.slot.get(), name


class Actor:
    """A handle to an actor: the result of `client.submit(cls, actor=True)`.

    Calling a method returns an :class:`ActorFuture` immediately. Reading an attribute blocks until its value arrives.
    The handle can be passed to tasks and to other actors.

    Examples
    --------
    >>> numbers = client.submit(list, actor=True).result()
    >>> numbers.append(7)
    <ActorFuture>
    >>> numbers.pop().result()
    7
    """

    __slots__ = ("__weakref__", "_client", "_future", "_info", "_window")

    def __init__(self, info: ActorInfo, source: object = None) -> None:
        if info.python != sys.version_info[:2]:
            version = ".".join(map(str, info.python))
            raise errors.VersionMismatch(f"the actor {info.name} runs Python {version}: use it with that version")
        # In a task, `source` is the actor's current handle. From a queue, variable or dataset, it is a future.
        self._info: ActorInfo = source._info if isinstance(source, Actor) else info
        self._future = source if isinstance(source, Future) else None
        if task := _tasks.get(info.name):
            self._future = Future(task, _owners[task].client)
        self._client = self._future.client if self._future else None
        self._window = _windows.setdefault(info.name, threading.Semaphore(_CALLS_MAX))

    @property
    def key(self) -> Any:
        """The key of the actor's future, or the actor's name if the handle has no future."""
        return self._future.key if self._future else self._info.name

    @property
    def client(self) -> Client:
        """The client that sends the calls."""
        return self._client or open_clients.get()

    @property
    def _address(self) -> str:
        return self._info.address

    def __getattr__(self, name: str) -> Any:
        if name not in Actor.__slots__ and name in self._info.methods:
            return functools.partial(self._call, name)
        # Notebooks, NumPy and Dask look for such names on every object.
        if name.startswith("_"):
            raise AttributeError(f"a handle does not read the private attribute {name!r}: return it from a method")
        if (key := hosted_key(self._info.name)) in hosted:
            return getattr(hosted[key], name)
        value = self._send([name.encode()])
        return value if self.client.asynchronous else value.result()

    def _call(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        if call_format.StandIn.is_used:
            # An option of Dask. Methods that are not coroutines always run on the actor's own thread.
            kwargs.pop("separate_thread", None)
        if (key := hosted_key(self._info.name)) not in hosted:
            task = None if self._future is None else self._future._task
            pieces = self.client._session.code.embed_in_arguments(serialization.dumps((args, kwargs)), task)
            return self._send([name.encode(), *pieces])
        # The actor would wait for itself.
        result = getattr(hosted[key], name)(*args, **kwargs)
        return result if inspect.iscoroutine(result) else EagerActorFuture(result)

    def _send(self, pieces: list[wire.Buffer]) -> ActorFuture[Any]:
        if self._future is not None and self._future._task.failure is not None:
            cause = self._future._task.failure.exception()
            raise RuntimeError(f"the actor {self.key} is gone: submit it again") from cause
        session = self.client._session
        self._window.acquire()
        try:
            task = session.invoke(self._info.name, self._info.kept_as, pieces)
        except BaseException:
            self._window.release()
            raise
        _outstanding_calls[task] = self
        task.when_done(lambda: _outstanding_calls.pop(task)._window.release())
        return ActorFuture(task, self)

    def _note_incarnation(self, incarnation: str, address: str) -> None:
        if incarnation != self._info.incarnation:
            self._info = self._info._replace(incarnation=incarnation, address=address)
            warnings.warn(f"the actor {self.key} was restarted, and has lost its state", ActorRestartedWarning, 4)

    def __reduce__(self) -> tuple[Any, ...]:
        # As an input, the future keeps the actor alive for a task.
        return Actor, (self._info, self._future if serialization.pickling.reduce_future else None)

    def __dask_tokenize__(self) -> tuple[str, str]:
        return "starling.Actor", self._info.name

    def __dir__(self) -> list[str]:
        task = _tasks.get(self._info.name)
        return sorted({*dir(Actor), *self._info.methods, *(_owners[task].attributes if task else ())})

    def __repr__(self) -> str:
        return f"<Actor: {self._info.type_name}, key={self.key}>"


class BaseActorFuture(Generic[_T]):
    """The awaitable future of an actor method call.

    Examples
    --------
    >>> call = client.submit(list, [1, 2], actor=True).result().pop()
    >>> call.result(), call.done()
    (2, True)
    """

    def result(self, timeout: float | str | None = None) -> _T:
        """Waits for the result, and returns it.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.

        Raises
        ------
        Exception
            Whatever the method raised.
        KilledWorker
            The actor died before responding. The call may have run, and is not retried.
        TimeoutError
            There was no response within `timeout`. The call keeps running.
        """
        raise NotImplementedError

    def done(self) -> bool:
        """True if the call has returned or failed."""
        raise NotImplementedError

    def __repr__(self) -> str:
        return "<ActorFuture>"


class EagerActorFuture(BaseActorFuture[_T]):
    """The already computed result of a call that an actor made through its own handle."""

    def __init__(self, result: _T) -> None:
        self._result = result

    def result(self, timeout: float | str | None = None) -> _T:
        return self._result

    def _confirm(self) -> None:
        """The call has returned."""

    def done(self) -> bool:
        return True

    def __await__(self) -> Generator[Any, None, _T]:
        yield from ()
        return self._result


class ActorFuture(BaseActorFuture[_T]):
    """The result of a call that was sent to an actor. The call runs even if this object is dropped.

    Examples
    --------
    >>> words = client.submit(list, ["a", "b", "a"], actor=True).result()
    >>> sorted(call.result() for call in as_completed([words.count("a"), words.count("b")]))
    [1, 2]
    """

    def __init__(self, task: Task, actor: Actor) -> None:
        self._task, self._actor = task, actor
        self.key, self.client = task.key, actor.client

    @property
    def status(self) -> str:
        """`pending`, `finished`, `error`, `cancelled` or `lost`."""
        return self._task.status

    def _exception(self) -> BaseException | None:
        return self._task.failure.exception() if self._task.failure else None

    def result(self, timeout: float | str | None = None) -> _T:
        time_left = deadline(timeout)
        limit = time_left()
        with contextlib.suppress(TimeoutError):
            self._task.wait(_KEEPS_SLOT_SECONDS if limit is None else min(limit, _KEEPS_SLOT_SECONDS), flags=None)
        self._task.wait(time_left(), wire.NOT_FOR_TASKS)
        return self._load()

    def done(self) -> bool:
        return self._task.status != PENDING

    def __await__(self) -> Generator[Any, None, _T]:
        yield from wait_for_callback(self._task.when_done).__await__()
        return self._load()

    def _confirm(self) -> None:
        """Waits for a call whose result is unused, with restricted unpickling so that the response cannot run code."""
        incarnation, address, _ = plain_results.load(self._task)
        self._actor._note_incarnation(incarnation, address)

    def _load(self) -> _T:
        result: _T
        incarnation, address, result = self._task.fetch().load(self._task._session)
        self._actor._note_incarnation(incarnation, address)
        if isinstance(result, Actor):
            result._client = result._client or self._actor._client
        return result


def submit_actor(
    client: ClientBase,
    make: Callable[..., Any],
    args: Any,
    kwargs: Any,
    options: bytes,
    key: Any = None,
    name: str | None = None,
    kept_as: str | None = None,
) -> Future:
    """Submits the task that starts an actor. Without a `name`, the handles in this process keep the task alive."""
    session, is_owned = client._session, name is None
    key = client._key_scope.resolve(key)
    if key is not None and (known := session.find(key)):
        return Future(known, client)
    name = name or f"{str(key or call_format.name_of(make))[:_LABEL_MAX]}-{uuid.uuid4().hex}"
    try:
        call = call_format.pickle_call(call_format.pickle_function(_start), (name, make, args, kwargs, kept_as), {})
    except TypeError:
        # This raises an error that names the class and the argument, if an argument is the cause.
        call_format.pickle_arguments(args, kwargs, (), make)
        raise
    session.code.refresh()
    call = session.prepare_call(name, call)
    options = json.dumps({**json.loads(options or b"{}"), "actor": name}).encode()
    task = session.submit(name if key is None else key, call, options, is_listed=is_owned)
    if key is not None:
        client._key_scope.add(task)
    _owners[task] = _Ownership(client, call[1], [each for each in dir(make) if not each.startswith("_")])
    if is_owned:
        _tasks[name] = task
    return Future(task, client)


def _start(name: str, make: Callable[..., Any], args: Any, kwargs: Any, kept_as: str | None = None) -> Actor:
    """The task of an actor."""
    slot = task_context.current_slot()
    assert slot is not None
    return Actor(slot.start_actor(name, functools.partial(make, *args, **kwargs))._replace(kept_as=kept_as))
