"""Restricted unpickling: a worker cannot run code in a client through data that the user did not request."""

from __future__ import annotations

import base64
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from nodes import Nodes
from waiting import until

import starling
from starling import StarlingError, errors
from starling._core import plain_results
from starling._core.task import Failure
from starling._protocol import error_format, event_format, plain_pickles


class Payload:
    """Creates a file when it is unpickled."""

    def __init__(self, marker: Path) -> None:
        self.marker = marker

    def __reduce__(self) -> tuple[Any, ...]:
        return open, (str(self.marker), "w")


class Refusal(Exception):
    def __init__(self, *, code: int) -> None:
        super().__init__(f"code {code}")
        self.code = code


@pytest.fixture
def marker(tmp_path: Path) -> Iterator[Path]:
    """The file that a payload creates, which must never exist."""
    yield tmp_path / "marker"
    assert not (tmp_path / "marker").exists()


def misbehave(marker: Path, way: str) -> None:
    """In a worker's process: answers the client's own calls with a payload, as a result or in an exception."""
    from starling import actor, scheduler
    from starling._diagnostics import versions
    from starling.plugins import _host

    def answer(*_: object, **__: object) -> Payload:
        marker.with_name("answered").touch()
        if way == "result":
            return Payload(marker)
        raise ValueError("no answer")

    async def answer_later(*_: object) -> Payload:
        return answer()

    payload = pickle.dumps(Payload(marker), 5)
    error_format.pack = lambda error, store, worker: (
        "ValueError: no answer",
        payload if way == "outer" else pickle.dumps((payload, [], b"")),
    )
    versions.here = _host.check = answer
    if marker.with_name("no-handle").exists():
        actor._start = answer
    scheduler.Scheduler._register = scheduler.Scheduler._unregister = answer_later


def start_faulty_worker(nodes: Nodes, marker: Path, way: str) -> None:
    preload = nodes.folder / "faulty.py"
    preload.write_text(f"from test_plain_data import *\nmisbehave(Path({str(marker)!r}), {way!r})")
    nodes.start_worker("faulty", options=["--python", sys.executable, "--preload", str(preload)])


def test_the_payload_works(tmp_path: Path) -> None:
    pickle.loads(pickle.dumps(Payload(tmp_path / "marker"))).close()
    assert (tmp_path / "marker").exists()


@pytest.mark.slow
def test_the_type_of_a_future_loads_its_result_and_watching_does_not(tmp_path: Path) -> None:
    class Folder:
        def __reduce__(self) -> tuple[Any, ...]:
            return Path.mkdir, (tmp_path / "loaded",)

    with starling.Client(threads_per_worker=1, dashboard_address=None) as client:
        starling.wait(future := client.submit(Folder))
        assert all("finished" in text for text in (future.status, repr(future), future._repr_html_()))
        assert not (tmp_path / "loaded").exists()
        assert future.type is type(None)
        assert (tmp_path / "loaded").exists()


@pytest.mark.parametrize("way", ["result", "outer", "exception"])
def test_versions_and_statuses_run_no_code(nodes: Nodes, marker: Path, way: str) -> None:
    start_faulty_worker(nodes, marker, way)
    with nodes.client() as client:
        # The client asks for versions by itself.
        until(marker.with_name("answered").exists)
        for call in (
            client.get_versions,
            client.forward_logging,
            lambda: client.register_plugin(starling.WorkerPlugin()),
            lambda: client.register_scheduler_plugin(starling.SchedulerPlugin()),
            lambda: client.unregister_scheduler_plugin("any"),
        ):
            with pytest.raises((StarlingError, ValueError), match=r"not plain data|no answer"):
                call()
        starling.wait(failed := client.submit(int, "x"))
        assert "no answer" in failed._repr_html_()


def test_the_handle_of_an_actor_runs_no_code(nodes: Nodes, marker: Path) -> None:
    marker.with_name("no-handle").touch()
    start_faulty_worker(nodes, marker, "result")
    with nodes.client() as client, pytest.raises(StarlingError, match=r"names _?io\.open"):
        client.register_scheduler_plugin(starling.SchedulerPlugin())


def log_payloads(marker: Path) -> None:
    from starling._worker.events import to_node

    for topic in ("print", "warn", "forward-logging-etl", "progress"):
        to_node._send({"event": [topic, base64.b64encode(pickle.dumps(Payload(marker), 5)).decode()]})
    starling.get_worker().log_event("print", "still there")


class Listening(starling.SchedulerPlugin):
    def start(self, scheduler: Any) -> None:
        self.topics = scheduler.extensions["topics"] = []

    def log_event(self, topic: str, msg: Any) -> None:
        self.topics.append(topic)


def test_events_run_no_code(nodes: Nodes, marker: Path, caplog: pytest.LogCaptureFixture) -> None:
    nodes.start_worker("faulty")
    with nodes.client() as client:
        printed: list[Any] = []
        client.subscribe_topic("print", printed.append)
        client.forward_logging("etl")
        client.register_scheduler_plugin(Listening())
        client.submit(log_payloads, marker).result()
        until(lambda: printed and sum("an event is dropped" in message for message in caplog.messages) == 3)
        assert ([message for _, message in printed], client.get_events("progress")) == (["still there"], ())
        assert client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.extensions["topics"]) == ["print"]


def test_every_kind_of_plain_data_is_loaded() -> None:
    shared = ["x" * 300]
    value = {"a": [None, True, -1, 300, 70_000, 2**70, 2**3000, 0.5], (1, 2, 3, 4): [b"", b"y" * 300, shared, shared]}
    value[frozenset("b")] = [{()}, (1,), (1, 2), (1, 2, 3), "\ud800", *map(str, range(300))]
    assert event_format.decode({"starling.python": [event_format.encode(value)]}) == [value]
    assert plain_pickles.loads(pickle.dumps(value, 5)) == value


@pytest.mark.parametrize(
    "pickled",
    [b"", b"\x80\x05", pickle.dumps(len, 5), pickle.dumps(len, 0), b"\x82\x01.", b"Nr\xff\xff\xff\xff.", b"}]Ns."],
)
def test_anything_else_is_rejected(pickled: bytes) -> None:
    with pytest.raises(plain_pickles.NotPlainError):
        plain_pickles.loads(pickled)


def rebuilt(error: BaseException) -> Any:
    return plain_results.exception(Failure(errors.RAISED, *error_format.pack(error)))


def test_an_exception_keeps_its_class_and_plain_attributes() -> None:
    original = Refusal(code=7)
    original.__cause__ = FileNotFoundError(2, "missing", "a.csv")
    error = rebuilt(original)
    assert (type(error), error.code, str(error)) == (Refusal, 7, "code 7")
    assert (type(error.__cause__), error.__cause__.filename) == (FileNotFoundError, "a.csv")
    assert rebuilt(ModuleNotFoundError("no module", name="units")).name == "units"


def test_any_other_exception_keeps_its_text() -> None:
    class Local(Exception):
        pass

    assert repr(rebuilt(ValueError(Path("a.csv")))) == "ValueError('a.csv')"
    assert (type(error := rebuilt(Local("gaps"))), str(error)[-11:]) == (starling.TaskError, "Local: gaps")
    unusual = SyntaxError("invalid syntax", ("a.py", 1, 1, "x !"))
    unusual.path = Path("a.py")
    assert repr(rebuilt(unusual)) == "SyntaxError('invalid syntax')"
    assert type(rebuilt(SystemExit(1))) is starling.TaskError
