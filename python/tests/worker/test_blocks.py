"""Memory management for large results: huge pages, zero-copy pickles, malloc tuning, and spilling."""

from __future__ import annotations

import os
import platform
import re
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from waiting import until

from starling import Client, wait
from starling._protocol import call_format, memfd, serialization, wire

MIB = 1 << 20
SQUARE = np.arange(300 * 300).reshape(300, 300)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("spilled")


@pytest.fixture(scope="module")
def limited_client(folder: Path) -> Iterator[Client]:
    with Client(
        n_workers=1, threads_per_worker=1, memory_limit="256MiB", local_directory=str(folder), set_as_default=False
    ) as client:
        yield client


def read_memory_stat(file: str, name: str) -> int:
    return int(re.findall(rf"{name}:\s+(\d+) kB", Path(file).read_text())[0]) * 1024


@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize("nbytes", [2 * MIB - 1, 2 * MIB, 5 * MIB + 3])
def test_shared_memory_is_as_large_as_its_value_and_private(
    nbytes: int, is_refused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memfd, "_to_skip", 0)
    if is_refused:
        # An invalid advice number simulates kernels before 6.1, which reject `MADV_COLLAPSE`.
        monkeypatch.setattr(memfd, "_MADV_COLLAPSE", 9999)
    data = os.urandom(nbytes)
    body, descriptor = wire.encode([data])
    value = wire.Value(body, descriptor)
    np.frombuffer(value.pieces()[0], "u1")[:] = 0
    assert bytes(value.pieces()[0]) == data
    assert os.fstat(descriptor).st_size < nbytes + 64


def test_huge_pages_are_mapped_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memfd, "_to_skip", 0)
    before = read_memory_stat("/proc/self/smaps_rollup", "ShmemPmdMapped")
    pieces = [wire.Value(*wire.encode([bytes(4 * MIB)])).pieces()[0] for _ in range(4)]
    if memfd._to_skip or not memfd._has_huge_pages():
        pytest.skip("huge-pages: the system gives no huge pages")
    assert not any(piece[0] for piece in pieces)
    assert read_memory_stat("/proc/self/smaps_rollup", "ShmemPmdMapped") > before


@pytest.mark.parametrize("dtype", ["f8", "?", "M8[ns]", "m8[2s]"])
@pytest.mark.parametrize(
    "view",
    [np.asarray, np.transpose, lambda it: it[::-1, 5:200], lambda it: np.broadcast_to(it[0], it.shape)],
)
def test_arrays_inside_of_a_result_stay_out_of_its_pickle(view: Any, dtype: str) -> None:
    array = view(SQUARE.astype(dtype))
    pieces = call_format.pickle_result([array, array])
    one, other = serialization.loads(wire.Value(*wire.encode(pieces)).pieces())
    np.testing.assert_array_equal(one, array, strict=True)
    assert (one is other, one.flags.writeable, len(pieces[0]) < 4096) == (True, True, True)


def use_temporaries(count: int) -> int:
    """Returns the page faults caused by allocating `count` arrays of 1 MiB."""
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    _arrays = [np.ones(MIB, "u1") for _ in range(count)]
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="glibc: only glibc has the settings")
@pytest.mark.linux_only
def test_freed_memory_is_reused_and_released_when_idle() -> None:
    def work() -> tuple[int, int, int]:
        use_temporaries(12)
        return use_temporaries(12), os.getpid(), read_memory_stat("/proc/self/status", "RssAnon")

    with Client(n_workers=1, threads_per_worker=1, memory_limit="1GiB", set_as_default=False) as client:
        faults, process, busy_bytes = client.submit(work).result()
        assert faults < 256
        until(lambda: read_memory_stat(f"/proc/{process}/status", "RssAnon") < busy_bytes - 8 * MIB)


@pytest.mark.slow
def test_spilled_results_come_back_unchanged(limited_client: Client, folder: Path) -> None:
    def overwrite(arrays: list[Any]) -> list[int]:
        sums = [int(array.sum()) for array in arrays]
        arrays[0][:] = -1
        return sums

    lengths = [MIB + 3, 0, 5, 0]
    results = limited_client.map(lambda number: [np.full(length, number) for length in lengths], range(30))
    wait(results)
    until(lambda: list(folder.glob("**/starling-spill-*/[0-9]*")))
    for _ in range(2):
        sums = limited_client.gather(limited_client.map(overwrite, results, pure=False))
        assert sums == [[number * length for length in lengths] for number in range(30)]
