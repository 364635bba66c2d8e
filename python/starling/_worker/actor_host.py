"""Executes method calls on the actor hosted in a slot.

One thread runs the constructor, and then the synchronous methods in order. Coroutine methods and attribute reads run
concurrently on the client's event loop.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import contextvars
import functools
import inspect
import queue
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from starling import actor, errors
from starling._code import importer
from starling._core import event_loop, task_context, thread_context
from starling._protocol import bundle_format, serialization, wire
from starling._protocol.wire import Buffer, Connection, ReceivedFrame, Value
from starling._worker import events
from starling._worker.failures import raised_frame


class ActorHost:
    """An actor instance, and the dispatch of its calls."""

    def __init__(self, name: str, constructor: Callable[[], Any], connection: Connection) -> None:
        self._connection = connection
        # Each caller limits its outstanding calls, which bounds this queue.
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        constructed: concurrent.futures.Future[Any] = concurrent.futures.Future()
        arguments = (self._serve, [constructor], constructed)
        threading.Thread(
            target=contextvars.copy_context().run, args=arguments, name="starling-actor", daemon=True
        ).start()
        self._object = actor.hosted[actor.hosted_key(name)] = constructed.result()
        # Releases the modules of the constructor, and of each bundle that has come with a call.
        self._releases = {b"": importer.retain()}
        kind = type(self._object)
        members = {name: getattr(kind, name, None) for name in dir(kind) if not name.startswith("__")}
        self._coroutines = {name for name, member in members.items() if inspect.iscoroutinefunction(member)}
        methods = frozenset(name for name, member in members.items() if callable(member))
        address = task_context.get_worker().address
        incarnation = actor.CHECKED_INCARNATION + uuid.uuid4().hex
        self.info = actor.ActorInfo(name, kind.__name__, methods, incarnation, address, sys.version_info[:2])

    def _serve(self, constructor: list[Callable[[], Any]], constructed: concurrent.futures.Future[Any]) -> None:
        if thread_context.slot.get() is not None:
            thread_context.threads.add(threading.current_thread())
        try:
            # The thread would otherwise keep the constructor's arguments.
            constructed.set_result(constructor.pop()())
        except BaseException as error:
            return constructed.set_exception(error)
        while call := self._calls.get():
            call()
            del call

    def close(self) -> None:
        """Drops an actor that runs in a thread, and discards its queued calls."""
        del actor.hosted[actor.hosted_key(self.info.name)]
        with contextlib.suppress(queue.Empty):
            while True:
                self._calls.get_nowait()
        self._calls.put(None)
        for release in list(self._releases.values()):
            release()

    def take(self, frame: ReceivedFrame) -> None:
        """Dispatches an INVOKE frame, on the reader thread. Its first piece has a name and the incarnation that the
        caller expects. For a method call, the arguments follow. With an empty piece, the node asks for the class."""
        with self._reporting_errors(frame.number):
            head, *arguments = Value(frame.body, frame.descriptor).pieces()
            if not head and not arguments:
                self._connection.write(*wire.value_frame(wire.RETURN, frame.number, [self.info.type_name.encode()]))
                return
            name, _, expected = bytes(head).decode().partition("\0")
            # A client of release 0.5 names no incarnation.
            if expected and expected != self.info.incarnation:
                raise actor.WrongIncarnation(self.info.name, self.info.incarnation, self.info.address)
            if not arguments or name in self._coroutines:
                event_loop.shared_loop().add_callback(self._run_on_loop, frame.number, name, arguments)
            else:
                self._calls.put(functools.partial(self._run, frame.number, name, arguments))

    def _run(self, number: int, name: str, arguments: list[Buffer]) -> None:
        with self._reporting_errors(number, wire.SEQUENTIAL):
            self._send_result(number, self._call(name, arguments), wire.SEQUENTIAL)

    async def _run_on_loop(self, number: int, name: str, arguments: list[Buffer]) -> None:
        with self._reporting_errors(number):
            self._send_result(number, await self._call(name, arguments) if arguments else getattr(self._object, name))

    def _call(self, name: str, arguments: list[Buffer]) -> Any:
        if (encoded := bundle_format.trailer_of(arguments[0])) is None:
            return self._call_method(name, arguments)
        bundle = importer.decode(encoded)
        with contextlib.closing(importer.Use(bundle, events.notify_sender)):
            if bundle.digest not in self._releases:
                self._releases[bundle.digest] = importer.retain()
            return self._call_method(name, arguments)

    def _call_method(self, name: str, arguments: list[Buffer]) -> Any:
        args, kwargs = serialization.loads(arguments)
        return getattr(self._object, name)(*args, **kwargs)

    def _send_result(self, number: int, result: Any, flags: int = 0) -> None:
        pieces = serialization.dumps((self.info.incarnation, self.info.address, result))
        self._connection.write(*wire.value_frame(wire.RETURN, number, pieces, flags))

    @contextlib.contextmanager
    def _reporting_errors(self, number: int, flags: int = 0) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            # The cluster may have been closed during the call.
            with contextlib.suppress(OSError, errors.ClusterLost):
                self._connection.send(wire.with_flag(raised_frame(number, error), flags))
