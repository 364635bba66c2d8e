"""A companion in Python, for tests of this package without the `starling` program.

It speaks both protocols of `docs/internals/python.md`: to the client, and to real slot processes, which it starts as
a node does. Its scheduler hands tasks out in the order in which they became ready. It knows nothing of machines,
memory or lost workers.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import struct
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

from starling import errors
from starling._protocol import wire as _wire
from starling._protocol.wire import Connection, Frame, Value

SMALL_MAX = 16 * 1024


class Task:
    def __init__(
        self, owner: Peer, number: int, call: Value | None, inputs: list[Task], options: dict[str, Any]
    ) -> None:
        self.owner, self.number, self.call, self.inputs, self.options = owner, number, call, inputs, options
        self.is_silent = False
        self.is_held = True
        self.value: Value | None = None
        self.failure: bytes | None = None
        self.waiting = 0
        self.users: list[Task] = []
        self.slot: Slot | None = None
        self.is_alone = False
        self.tries = 0
        self.fetches = 0

    @property
    def has_ended(self) -> bool:
        return self.value is not None or self.failure is not None


class Peer:
    """A client: the user's program, or the tasks of a slot."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.tasks: dict[int, Task] = {}
        self.lock = threading.Lock()

    def tell(self, kind: int, number: int, body: bytes = b"", descriptor: int = -1) -> None:
        self.connection.put(kind, number, body, descriptor)
        self.connection.wake()


class Slot(Peer):
    def __init__(self, cluster: Cluster, worker: int) -> None:
        own, its = socket.socketpair()
        super().__init__(Connection(own))
        self.worker = worker
        command = [cluster.python, "-u", "-m", "starling.worker", "--fd", "0"]
        self.process = subprocess.Popen(command, stdin=its, start_new_session=True)
        its.close()
        self.connection.start_writer()
        hello = {"protocol": _wire.PROTOCOL, "name": f"worker-{worker}", "address": f"worker-{worker}"}
        self.tell(_wire.HELLO, 0, json.dumps(hello).encode())
        # The tasks of this process by the numbers of their runs, and the runs that wait for others.
        self.running: dict[int, Task] = {}
        self.waiting: set[int] = set()
        self.is_left = False
        threading.Thread(target=self.read, args=(cluster,), daemon=True).start()

    def is_free(self) -> bool:
        """True if another task may begin here: all others wait, and none of them has to be alone."""
        is_shared = not any(task.is_alone for task in self.running.values())
        return is_shared and not self.is_left and len(self.running) == len(self.waiting)

    def read(self, cluster: Cluster) -> None:
        while frames := self.connection.receive():
            with cluster.lock:
                for frame in frames:
                    cluster.from_slot(self, frame)
                cluster.hand_out()
        with cluster.lock:
            cluster.lose(self)
            cluster.hand_out()


class Cluster:
    def __init__(self, python: str, workers: int, threads: int) -> None:
        self.python, self.workers, self.threads = python, workers, threads
        self.lock = threading.RLock()
        self.runs = 0
        self.ready: deque[Task] = deque()
        self.slots: list[Slot] = []
        # Locks and semaphores by their names, events, variables and queues, and who waits for any of them.
        self.holders: dict[tuple[str, bool], set[int]] = {}
        self.values: dict[tuple[str, bool, bool], list[Any]] = {}
        self.waiting: list[tuple[Peer, int, Callable[[], Any]]] = []

    # Tasks.

    def from_client(self, peer: Peer, frame: Frame) -> None:
        if frame.kind in (_wire.SUBMIT, _wire.SCATTER):
            self.submit(peer, frame)
        elif frame.kind == _wire.SUBMIT_ALL:
            for single in one_by_one(frame):
                self.submit(peer, single)
        elif frame.kind == _wire.FETCH:
            task = peer.tasks[frame.number]
            if task.has_ended:
                self.deliver(task)
            else:
                task.fetches += 1
        elif frame.kind == _wire.RELEASE:
            for number in (frame.number, *_wire.numbers_of(frame.body)):
                if released := peer.tasks.pop(number, None):
                    released.is_held = False
                    self.free(released)
        elif frame.kind == _wire.CANCEL:
            if task := peer.tasks.get(frame.number):
                self.cancel(task)
            else:
                self.give_up(peer, frame.number)
        elif frame.kind == _wire.QUERY:
            try:
                block = _wire.encode([rows_of(**json.loads(frame.body))])
            except Exception as error:
                peer.tell(_wire.FAILED, frame.number, failure(errors.OTHER, str(error)))
            else:
                peer.tell(_wire.VALUE, frame.number, *block)
        elif frame.kind == _wire.ASK:
            question = json.loads(frame.body)
            try:
                answer = getattr(self, "ask_" + question.pop("ask"))(peer, frame.number, **question)
            except Exception as error:
                peer.tell(_wire.ANSWER, frame.number, json.dumps({"error": repr(error)}).encode())
            else:
                if answer is not ...:
                    self.answer(peer, frame.number, answer)

    def submit(self, peer: Peer, frame: Frame) -> None:
        options_bytes, count = struct.unpack_from("<II", frame.body)
        at = 8 + options_bytes
        options = json.loads(frame.body[8:at]) if options_bytes else {}
        numbers = struct.unpack_from(f"<{count}Q", frame.body, at)
        value = Value(frame.body[at + 8 * count :], frame.descriptor)
        task = Task(peer, frame.number, value, [peer.tasks[number] for number in numbers], options)
        task.is_silent = bool(frame.flags & _wire.SILENT)
        peer.tasks[frame.number] = task
        if frame.kind == _wire.SCATTER:
            task.call = None
            self.end(task, value, None)
        else:
            self.enqueue(task)

    def enqueue(self, task: Task) -> None:
        for place in task.inputs:
            if place.failure is not None:
                return self.end(task, None, place.failure)
            if place.value is None:
                task.waiting += 1
            place.users.append(task)
        if not task.waiting:
            self.ready.append(task)
        return None

    def end(self, task: Task, value: Value | None, failure: bytes | None) -> None:
        if task.has_ended:
            return
        task.value, task.failure, task.slot = value, failure, None
        if not task.is_silent and task.is_held:
            block = value.block() if value else (b"", -1)
            if failure is not None:
                task.owner.tell(_wire.FAILED, task.number, failure)
            elif block[1] < 0 and len(block[0]) <= SMALL_MAX:
                task.owner.tell(_wire.VALUE, task.number, *block)
            else:
                if block[1] >= 0:
                    os.close(block[1])
                task.owner.tell(_wire.ENDED, task.number)
        for _ in range(task.fetches):
            self.deliver(task)
        task.fetches = 0
        for user in task.users:
            if failure is not None:
                self.end(user, None, failure)
            elif user.waiting:
                user.waiting -= 1
                if not user.waiting:
                    self.ready.append(user)
        for place in task.inputs:
            self.free(place)
        self.free(task)

    def deliver(self, task: Task) -> None:
        if task.failure is not None:
            task.owner.tell(_wire.FAILED, task.number, task.failure)
        elif task.value is not None:
            task.owner.tell(_wire.VALUE, task.number, *task.value.block())

    def free(self, task: Task) -> None:
        """Drops an output that nobody needs, and a task that nobody waits for."""
        if task.is_held or not all(user.has_ended for user in task.users):
            return
        if task.has_ended:
            task.value = task.value and Value(b"\0\0\0\0")
            task.users = []
        elif task.slot is None:
            task.failure = failure(errors.CANCELLED, "nobody needs it")
            for place in task.inputs:
                self.free(place)

    def cancel(self, task: Task) -> None:
        slot = task.slot
        self.end(task, None, failure(errors.CANCELLED, f"task {task.number} was cancelled"))
        if slot is None:
            return
        (run,) = [run for run, other in slot.running.items() if other is task]
        del slot.running[run]
        slot.is_left = True
        if slot.running:
            slot.tell(_wire.CANCEL, run)
        else:
            slot.process.kill()

    # Slots.

    def hand_out(self) -> None:
        while self.ready:
            task = self.ready[0]
            if task.has_ended:
                self.ready.popleft()
                continue
            allowed = {int(name.removeprefix("worker-")) for name in task.options.get("workers", ())}
            slot = self.free_slot(allowed, task.is_alone)
            if slot is None:
                return
            self.ready.popleft()
            self.runs += 1
            slot.running[self.runs], task.slot = task, slot
            part, _, split = task.options.get("part", (0, 0, 0))
            for number, place in enumerate(task.inputs):
                assert place.value is not None
                block = _wire.encode(part_of(place.value, part)) if number < split else place.value.block()
                slot.connection.put(_wire.INPUT, 0, *block)
            assert task.call is not None
            slot.tell(_wire.RUN, self.runs, *task.call.block())

    def free_slot(self, allowed: set[int], is_alone: bool) -> Slot | None:
        for worker in allowed or range(self.workers):
            own = [slot for slot in self.slots if slot.worker == worker]
            if not is_alone and (free := [slot for slot in own if slot.is_free()]):
                return free[0]
            if sum(len(slot.running) - len(slot.waiting) for slot in own) < self.threads:
                self.slots.append(Slot(self, worker))
                return self.slots[-1]
        return None

    def from_slot(self, slot: Slot, frame: Frame) -> None:
        task = slot.running.get(frame.number)
        if frame.kind < _wire.INPUT:
            if frame.kind != _wire.HELLO:
                self.from_client(slot, frame)
        elif task is None:
            return
        elif frame.kind == _wire.WAITS:
            slot.waiting.add(frame.number)
        elif frame.kind == _wire.GOES_ON:
            slot.waiting.discard(frame.number)
        else:
            del slot.running[frame.number]
            slot.waiting.discard(frame.number)
            if slot.is_left and not slot.running:
                slot.process.kill()
            if frame.kind == _wire.RETURN:
                self.end(task, Value(frame.body, frame.descriptor), None)
            elif task.tries < task.options.get("retries", 0):
                task.tries += 1
                self.ready.append(task)
            else:
                self.end(task, None, bytes([errors.RAISED]) + frame.body)

    def lose(self, slot: Slot) -> None:
        """The slot's process has ended."""
        if slot in self.slots:
            self.slots.remove(slot)
        code = slot.process.wait()
        for task in slot.running.values():
            if len(slot.running) > 1:
                # Only the one that has ended the process does it again.
                task.slot, task.is_alone = None, True
                self.ready.append(task)
            else:
                told = f"the process of the task ended with code {code}"
                self.end(task, None, failure(errors.PROCESS_ENDED, told))
        for task in list(slot.tasks.values()):
            task.is_held = False
            self.free(task)

    # Questions.

    def answer(self, peer: Peer, number: int, answer: Any) -> None:
        peer.tell(_wire.ANSWER, number, json.dumps({"ok": answer}).encode())

    def ask_workers(self, peer: Peer, number: int) -> Any:
        common = {"host": "here", "nthreads": self.threads, "memory_limit": 0, "resources": {}}
        names = [f"worker-{worker}" for worker in range(self.workers)]
        return [{"address": name, "name": name, **common} for name in names]

    def ask_wait_for_workers(self, peer: Peer, number: int, count: int) -> Any:
        return None if count <= self.workers else ...

    def ask_who_has(self, peer: Peer, number: int, tasks: list[int]) -> Any:
        return [(task, ["worker-0"]) for task in tasks if peer.tasks[task].value is not None]

    def ask_restart(self, peer: Peer, number: int) -> Any:
        for task in list(peer.tasks.values()):
            self.cancel(task)

    def ask_retry(self, peer: Peer, number: int, tasks: list[int]) -> Any:
        for again in tasks:
            task = peer.tasks[again]
            task.failure, task.tries = None, 0
            self.enqueue(task)

    def once(self, peer: Peer, number: int, wait: float | None, attempt: Callable[[], Any]) -> Any:
        """Answers once `attempt` gives something, or by nothing after `wait` seconds."""
        waiting = (peer, number, attempt)
        self.waiting.append(waiting)
        self.go_on()
        if wait is not None and waiting in self.waiting:
            timer = threading.Timer(wait, self.give_up, [peer, number])
            timer.daemon = True
            timer.start()
        return ...

    def go_on(self) -> None:
        """Answers those who need not wait any longer, each of whom may let others go on."""
        for waiting in list(self.waiting):
            peer, number, attempt = waiting
            if (answer := attempt()) is not None:
                self.waiting.remove(waiting)
                self.answer(peer, number, answer)
                return self.go_on()

    def give_up(self, peer: Peer, number: int) -> None:
        """Ends a wait."""
        with self.lock:
            for waiting in list(self.waiting):
                if waiting[:2] == (peer, number):
                    self.waiting.remove(waiting)
                    self.answer(peer, number, None)

    def ask_acquire(self, peer: Peer, number: int, name: str, wait: float | None, leases: int | None = None) -> Any:
        holders = self.holders.setdefault((name, leases is None), set())

        def take() -> int | None:
            if len(holders) >= (leases or 1):
                return None
            holders.add(number)
            return number

        return self.once(peer, number, wait, take)

    def ask_release(self, peer: Peer, number: int, name: str, token: int) -> Any:
        for holders in self.holders.values():
            holders.discard(token)
        self.go_on()

    def ask_shared(self, peer: Peer, number: int, request: dict[str, dict[str, Any]]) -> Any:
        ((kind, details),) = request.items()
        name = details["name"]
        values = self.values.setdefault((name, "event" in kind, "variable" in kind), [])
        milliseconds = details.get("wait_ms")
        wait = None if milliseconds is None else milliseconds / 1000
        if kind in ("await_event", "get_variable"):
            return self.once(peer, number, wait, lambda: values[0] if values else None)
        if kind == "get":
            return self.once(peer, number, wait, lambda: values.pop(0) if values else None)
        if kind == "length":
            return len(values)
        if kind == "put":
            room = details["maxsize"] or sys.maxsize

            def put() -> bool | None:
                if len(values) >= room:
                    return None
                values.append(details["value"])
                return True

            return self.once(peer, number, wait, put)
        values[:] = [details.get("value", True)] if kind in ("set_event", "set_variable") else []
        self.go_on()
        return None


def one_by_one(frame: Frame) -> list[Frame]:
    """A SUBMIT for each call of a SUBMIT_ALL."""
    options_bytes, count = struct.unpack_from("<II", frame.body)
    at = 8 + options_bytes + 8 * count
    numbers, head, *tails = _wire.split(frame.body[at:])
    calls = zip(_wire.numbers_of(numbers), tails, strict=True)
    return [Frame(_wire.SUBMIT, 0, task, frame.body[:at] + _wire.encode([head + tail])[0], -1) for task, tail in calls]


def part_of(value: Value, number: int) -> list[_wire.Buffer]:
    """The pieces of one part of a value that has several."""
    lengths, *pieces = value.pieces()
    counts = struct.unpack(f"<{len(lengths) // 4}I", lengths)
    first = sum(counts[:number])
    return pieces[first : first + counts[number]]


def rows_of(sql: str, tables: dict[str, list[str]]) -> bytes:
    """The rows of a query over CSV files, as SQLite finds them."""
    import glob
    import sqlite3

    import pandas as pd
    import pyarrow as pa

    with sqlite3.connect(":memory:") as database:
        for name, patterns in tables.items():
            paths = [path for pattern in patterns for path in sorted(glob.glob(pattern))]
            pd.concat(map(pd.read_csv, paths)).to_sql(name, database, index=False)
        rows = pa.Table.from_pandas(pd.read_sql_query(sql, database))
    stream = pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, rows.schema) as writer:
        writer.write_table(rows)
    return stream.getvalue().to_pybytes()


def failure(reason: int, text: str) -> bytes:
    told = text.encode()
    return struct.pack("<BI", reason, len(told)) + told


def install(folder: Path) -> str:
    """Makes a program in this folder that clients can start in place of `starling`."""
    package = Path(__file__).parent.parent
    path = folder / "starling"
    path.write_text(
        f"#!{sys.executable}\nimport sys\nsys.path[:0] = [{str(package)!r}, {str(package / 'tests')!r}]\n"
        "import standin\nstandin.main()\n"
    )
    path.chmod(0o755)
    return str(path)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("command", choices=["client"])
    parser.add_argument("--fd", type=int, required=True)
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--threads", type=int, default=1)
    parser.add_argument("--python", default=sys.executable)
    given, _ = parser.parse_known_args()
    user = Peer(Connection(socket.socket(fileno=given.fd)))
    user.connection.start_writer()
    user.tell(_wire.HELLO, 0, json.dumps({"protocol": _wire.PROTOCOL}).encode())
    cluster = Cluster(given.python, given.workers, given.threads)
    while frames := user.connection.receive():
        with cluster.lock:
            for frame in frames:
                if frame.kind != _wire.HELLO:
                    cluster.from_client(user, frame)
            cluster.hand_out()
    for slot in cluster.slots:
        slot.process.kill()


if __name__ == "__main__":
    main()
