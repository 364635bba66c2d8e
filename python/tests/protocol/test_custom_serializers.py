"""Serializers that are registered as for Dask."""

from __future__ import annotations

import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from starling import Client
from starling._distributed import protocol
from starling._protocol import custom_serializers


class Guarded:
    def __init__(self, name: str, values: Any = ()) -> None:
        self.name, self.values, self.lock = name, np.asarray(values, float), threading.Lock()


class Model:
    def __reduce__(self) -> Any:
        raise TypeError("a model cannot be pickled")


def serialize_guarded(value: Guarded) -> Any:
    return {"class": type(value)}, [value.name.encode(), value.values]


def deserialize_guarded(header: Any, frames: Any) -> Guarded:
    return header["class"](frames[0].decode(), np.frombuffer(frames[1]))


@pytest.fixture(autouse=True)
def registrations(monkeypatch: pytest.MonkeyPatch) -> None:
    """Registers the classes only in this process, and only for one test."""
    monkeypatch.setattr(custom_serializers, "is_used", False)
    for registry in (protocol.dask_serialize, protocol.dask_deserialize):
        for table in ("_functions", "_received", "_lazy"):
            monkeypatch.setattr(registry, table, {})
    protocol.register_serialization(Guarded, serialize_guarded, deserialize_guarded)
    protocol.register_generic(Model)


def test_an_object_travels_as_argument_result_and_scattered_value(client: Client) -> None:
    value = Guarded("a", range(100_000))
    nested = client.submit(lambda values: {"nested": values}, [value], workers="worker-0")
    (returned,) = client.submit(lambda found: found["nested"], nested, workers="worker-1").result()
    assert (returned.name, returned.values.sum()) == ("a", value.values.sum())
    assert client.scatter(value).result().name == "a"
    assert client.gather(client.map(lambda each: each.name, [Guarded("b"), protocol.Serialize(value)])) == ["b", "a"]


def test_a_generic_class_travels_by_its_attributes(client: Client) -> None:
    model = Model()
    vars(model).update(part=Guarded("a"), parent=model)
    returned = client.submit(lambda model: model, model).result()
    assert returned.part.name == "a"
    assert returned.parent is returned


def test_a_task_returns_the_first_instance_of_a_class_that_it_cannot_import(client: Client) -> None:
    class Local:
        def __init__(self, number: int) -> None:
            self.number, self.lock = number, threading.Lock()

    protocol.dask_serialize.register(Local)(lambda value: ({"number": value.number}, []))
    protocol.dask_deserialize.register(Local)(lambda header, frames: Local(header["number"]))
    assert client.submit(Local, 7).result().number == 7


def test_values_are_converted_to_frames_and_back() -> None:
    header, frames = protocol.serialize(Guarded("a", [1]))
    assert (header["serializer"], frames[0], protocol.deserialize(header, frames).name) == ("dask", b"a", "a")
    assert protocol.deserialize(*protocol.serialize({"key": [Guarded("b")]}))["key"][0].name == "b"
    assert protocol.deserialize_bytes(protocol.serialize_bytes(np.arange(3))).tolist() == [0, 1, 2]
    assert protocol.deserialize_bytes(protocol.serialize_bytes(Guarded("c"))).name == "c"
    with pytest.raises(TypeError, match="not among"):
        protocol.deserialize(header, frames, deserializers=["pickle"])
    with pytest.raises(TypeError, match="a lock cannot be serialized"):
        protocol.deserialize(*protocol.serialize(threading.Lock()))
    with pytest.raises(TypeError, match="a Guarded cannot be serialized"):
        protocol.serialize(Guarded("d"), serializers=["pickle"], on_error="raise")


def test_a_lazy_registration_runs_for_a_class_of_its_package() -> None:
    protocol.dask_serialize.register_lazy("pathlib", lambda: protocol.dask_serialize.register(Path, repr))
    assert protocol.dask_serialize.find(int) is None
    assert Path not in protocol.dask_serialize._functions
    assert protocol.dask_serialize.dispatch(type(Path())) is repr


SCRIPT = """
import threading
from distributed import Client
from distributed.protocol import dask_deserialize, dask_serialize

class Human:
    def __init__(self, name):
        self.name, self.lock = name, threading.Lock()

@dask_serialize.register(Human)
def serialize(human):
    return {}, [human.name.encode()]

@dask_deserialize.register(Human)
def deserialize(header, frames):
    return Human(frames[0].decode())

if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
        human = client.submit(lambda other: Human(other.name * 2), client.submit(Human, "a")).result()
        print(type(human) is Human, human.name)
"""


@pytest.mark.slow
def test_a_script_registers_its_own_class(tmp_path: Path) -> None:
    (tmp_path / "job.py").write_text(SCRIPT)
    command = [sys.executable, "-m", "starling", str(tmp_path / "job.py")]
    assert subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True) == "True aa\n"
