"""Actors: stateful objects that live in a dedicated process on a worker, and the handles that call their methods."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import sys
import threading
import uuid
import weakref
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar

from starling import errors
from starling._core import open_clients, plain_results, task_context, thread_context
from starling._core.callbacks import wait_for_callback
from starling._core.client_base import ClientBase
from starling._core.durations import deadline
from starling._core.task import ERROR, PENDING, Task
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
CHECKED_INCARNATION: Final = "checked-"
"""Begins the incarnation of an actor that refuses calls for another one. Actors of release 0.5 do not."""


class WrongIncarnation(errors.StarlingError):
    """An actor's answer to a call for an earlier incarnation. The arguments are its name, incarnation and address."""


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
    """The constructor's inputs, which may include other actors that this one uses."""
    attributes: list[str]
    """The public attributes of the actor's class."""


_tasks: weakref.WeakValueDictionary[str, Task] = weakref.WeakValueDictionary()
"""The tasks of the actors that this process has submitted, by the actors' names."""
_owners: weakref.WeakKeyDictionary[Task, _Ownership] = weakref.WeakKeyDictionary()
_lost: weakref.WeakSet[Task] = weakref.WeakSet()
"""The tasks whose actors have failed a call by ending. Their keys are free for new actors."""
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

    __slots__ = ("__weakref__", "_client", "_failed_call", "_future", "_info", "_window")

    def __init__(self, info: ActorInfo, source: object = None) -> None:
        if info.python != sys.version_info[:2]:
            version = ".".join(map(str, info.python))
            raise errors.VersionMismatch(f"the actor {info.name} runs Python {version}: use it with that version")
        self._info: ActorInfo = info
        self._failed_call: Task | None = None
        # From a queue, variable or dataset, `source` is a future. In a task, it is the result of that future.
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
        value = self._send(name, [])
        return value if self.client.asynchronous else value.result()

    def _call(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        if call_format.StandIn.is_used:
            # An option of Dask. Methods that are not coroutines always run on the actor's own thread.
            kwargs.pop("separate_thread", None)
        if (key := hosted_key(self._info.name)) not in hosted:
            task = None if self._future is None else self._future._task
            pieces = self.client._session.code.embed_in_arguments(serialization.dumps((args, kwargs)), task)
            return self._send(name, pieces)
        # The actor would wait for itself.
        result = getattr(hosted[key], name)(*args, **kwargs)
        return result if inspect.iscoroutine(result) else EagerActorFuture(result)

    def _send(self, name: str, arguments: list[wire.Buffer]) -> ActorFuture[Any]:
        if self._future is not None and self._future._task.failure is not None:
            cause = self._future._task.failure.exception()
            raise RuntimeError(f"the actor {self.key} is gone: submit it again") from cause
        failed_call, self._failed_call = self._failed_call, None
        # The program may never look at the futures of its calls.
        if failed_call is not None and (restart := self._restart_in(failed_call)) is not None:
            self._note_incarnation(*restart, self._info.incarnation)
        session, incarnation = self.client._session, self._info.incarnation
        head = f"{name}\0{incarnation}" if incarnation.startswith(CHECKED_INCARNATION) else name
        self._window.acquire()
        try:
            task = session.invoke(self._info.name, self._info.kept_as, [head.encode(), *arguments])
        except BaseException:
            self._window.release()
            raise
        _outstanding_calls[task] = self
        task.when_done(lambda: _outstanding_calls.pop(task)._note_completion(task))
        return ActorFuture(task, self, incarnation)

    def _note_completion(self, call: Task) -> None:
        if call.failure is not None:
            self._failed_call = call
            self._note_if_lost(call)
        self._window.release()

    def _note_if_lost(self, call: Task) -> None:
        has_ended = call.failure is not None and call.failure.reason in (errors.PROCESS_ENDED, errors.WORKERS_LOST)
        if has_ended and (task := _tasks.get(self._info.name)) is not None:
            _lost.add(task)

    def _restart_in(self, call: Task) -> tuple[str, str] | None:
        """The incarnation and the address of the restarted actor, if that has refused the call."""
        if call.failure is None or call.failure.reason != errors.RAISED:
            return None
        error = plain_results.exception(call.failure)
        return error.args[1:] if isinstance(error, WrongIncarnation) and error.args[0] == self._info.name else None

    def _note_incarnation(self, incarnation: str, address: str, expected: str) -> None:
        """Raises an error if a call was meant for another incarnation than the one that has answered it."""
        if incarnation == expected:
            return
        if self._info.kept_as is None:
            raise errors.KilledWorker(f"the actor {self.key} has ended, and its state is lost: submit it again")
        if self._info.incarnation == expected:
            self._info = self._info._replace(incarnation=incarnation, address=address)
        raise errors.ActorRestarted(
            f"the actor {self.key} has restarted, and its state is lost: further calls go to the new instance"
        )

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
            The actor has died. If that happened during the call, the call may have run. It is not retried.
        ActorRestarted
            A named actor has restarted since the handle's last call. This call has not run.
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

    def __init__(self, task: Task, actor: Actor, incarnation: str | None = None) -> None:
        self._task, self._actor = task, actor
        self._incarnation = actor._info.incarnation if incarnation is None else incarnation
        self.key, self.client = task.key, actor.client

    @property
    def status(self) -> str:
        """`pending`, `finished`, `error`, `cancelled` or `lost`."""
        return self._task.status

    def _exception(self) -> BaseException | None:
        try:
            self._raise_if_refused()
        except errors.KilledWorker as error:
            return error
        return self._task.failure.exception() if self._task.failure else None

    def _raise_if_refused(self) -> None:
        # The call's own callback may not have run yet.
        self._actor._note_if_lost(self._task)
        if (restart := self._actor._restart_in(self._task)) is not None:
            self._actor._note_incarnation(*restart, self._incarnation)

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
        self._task.wait()
        self._raise_if_refused()
        incarnation, address, _ = plain_results.load(self._task)
        self._actor._note_incarnation(incarnation, address, self._incarnation)

    def _load(self) -> _T:
        result: _T
        self._raise_if_refused()
        incarnation, address, result = self._task.fetch().load(self._task._session)
        self._actor._note_incarnation(incarnation, address, self._incarnation)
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
    if key is not None and (known := session.find(key)) and known.status != ERROR and known not in _lost:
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
