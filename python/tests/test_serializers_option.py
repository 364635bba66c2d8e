"""A client whose `serializers` or `deserializers` lack pickle: no value or exception runs code in it."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask
import numpy as np
import pytest

from starling import Client, Queue, Variable, as_completed
from starling._client.serializers import Serializers
from starling._protocol import serialization
from starling._protocol.call_format import StandIn

SAFE = ["dask", "msgpack"]
LIMITS = Serializers(frozenset(SAFE), frozenset(SAFE))


class Payload:
    """Creates a file when it is unpickled in the process with this id."""

    def __init__(self, marker: Path, pid: int) -> None:
        self.marker, self.pid = marker, pid

    def __reduce__(self) -> tuple[Any, ...]:
        return exec, (f"import os\nif os.getpid() == {self.pid}: open({str(self.marker)!r}, 'w').close()",)


class Source:
    def get(self, make: Callable[[], Any]) -> Any:
        return make()


def connect(client: Client, **options: Any) -> Client:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StandIn, "is_used", True)
        return Client(client.cluster, set_as_default=False, **options)


@pytest.fixture(scope="module")
def guarded(client: Client) -> Iterator[Client]:
    with connect(client, serializers=SAFE) as guarded:
        yield guarded


@pytest.fixture
def make(tmp_path: Path) -> Callable[[], Payload]:
    marker, pid = tmp_path / "marker", os.getpid()
    return lambda: Payload(marker, pid)


def fail(make: Callable[[], Any]) -> None:
    try:
        raise KeyError(make())
    except KeyError as cause:
        raise ValueError("refused", make()) from cause


def test_no_value_runs_code(client: Client, guarded: Client, make: Callable[[], Payload], tmp_path: Path) -> None:
    actor = guarded.submit(Source, actor=True).result()
    client.publish_dataset(payload=make())
    Variable("payload", client).set(make())
    Queue("payload", client).put(make())
    for read in (
        guarded.submit(make).result,
        guarded.submit(lambda: [bytes(100_000), np.array([make()])]).result,
        lambda: guarded.gather([guarded.submit(make)]),
        lambda: next(as_completed([guarded.submit(make)], with_results=True)),
        lambda: dask.delayed(make)().compute(scheduler=guarded),
        lambda: guarded.run(make),
        lambda: guarded.run_on_scheduler(make),
        lambda: guarded.recreate_task_locally(guarded.submit(repr, guarded.submit(make))),
        actor.get(make).result,
        lambda: guarded.get_dataset("payload"),
        Variable("payload", guarded).get,
        Queue("payload", guarded).get,
    ):
        with pytest.raises(TypeError, match="'pickle'"):
            read()
    assert not (tmp_path / "marker").exists()
    # The other client of the cluster object is not restricted, and the payload works.
    client.submit(make).result()
    assert (tmp_path / "marker").exists()


def test_no_exception_runs_code(client: Client, guarded: Client, make: Callable[[], Payload], tmp_path: Path) -> None:
    failed = guarded.submit(fail, make)
    for read in (
        failed.result,
        guarded.submit(repr, failed).result,
        lambda: guarded.gather([failed]),
        lambda: guarded.get_executor().submit(fail, make).result(),
        lambda: guarded.run(fail, make),
        lambda: guarded.run_on_scheduler(fail, make),
        guarded.submit(Source, actor=True).result().get(lambda: fail(make)).result,
        lambda: guarded.start_actor("failing", fail, make),
    ):
        with pytest.raises(ValueError, match="refused"):
            read()
    assert isinstance(failed.exception(), ValueError)
    assert not (tmp_path / "marker").exists()
    client.submit(fail, make).exception()
    assert (tmp_path / "marker").exists()


def test_plain_data_arrays_and_futures_pass(guarded: Client) -> None:
    value = {"a": [1, 2.5, None, b"x" * 100_000], ("b", 1): {True}, "c": bytearray(b"y")}
    assert guarded.scatter([value])[0].result() == value
    assert guarded.submit(np.ones, 1_000_000).result().sum() == 1_000_000
    guarded.publish_dataset(futures=[guarded.submit(abs, -1)])
    assert guarded.gather(guarded.get_dataset("futures")) == [1]


def test_sending_and_loading_are_restricted_separately(client: Client, guarded: Client) -> None:
    for send in (guarded.scatter, Variable("sent", guarded).set, lambda it: guarded.publish_dataset(sent=it)):
        with pytest.raises(TypeError, match=r"^serializers"):
            send(Source())
    with connect(client, deserializers=["msgpack"]) as other:
        array = other.scatter(np.ones(3))
        assert other.submit(len, array).result() == 3
        with pytest.raises(TypeError, match=r"^deserializers"):
            array.result()


@pytest.mark.parametrize("length", [0, 6, 60_000])
@pytest.mark.parametrize("dtype", ["?", "u1", ">i4", "f8", "c16", "M8[ns]", "m8[15s]", "S3", "U5"])
def test_arrays_are_rebuilt_as_pickle_would(dtype: str, length: int) -> None:
    flat = np.arange(length).astype(dtype)
    cube = flat.reshape(3, 2, -1 if length else 0)
    arrays = [flat, flat[::2], cube.T, cube.transpose(1, 0, 2), np.broadcast_to(flat, (2, length)), *flat[1:2]]
    for dumps in (serialization.dumps, serialization.dumps_result):
        for loaded, expected in zip(LIMITS.loads(dumps(arrays)), serialization.loads(dumps(arrays)), strict=True):
            assert type(loaded) is type(expected)
            assert loaded.dtype.newbyteorder("=") == expected.dtype.newbyteorder("=")
            assert loaded.flags.writeable == expected.flags.writeable
            assert np.array_equal(loaded, expected)


class Forged:
    def __init__(self, *reduced: Any) -> None:
        self.reduced = reduced

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduced


@pytest.mark.parametrize(
    "value",
    [
        np.array([None]),
        np.zeros(1, "i4,O"),
        np.ma.ones(1),
        np.ndarray,
        Forged(np.ndarray, ((1,), "O", bytes(8))),
        Forged(getattr, (np.ones(1), "tofile")),
        Forged(np.dtype, ("O", False, True)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_other_uses_of_numpy_are_refused(value: Any) -> None:
    with pytest.raises(TypeError, match="allows only"):
        LIMITS.loads([pickle.dumps(value, 5)])
