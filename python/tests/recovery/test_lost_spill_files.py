"""Results whose spill files are gone or damaged are computed again."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, wait

BLOCKS, BLOCK_BYTES = 40, 5_000_000


def block(number: int) -> bytes:
    return bytes([number]) * BLOCK_BYTES


def spill_files(folder: Path) -> list[Path]:
    return list(folder.glob("starling-spill-*/[0-9]*"))


def overwrite(file: Path) -> None:
    with file.open("r+b") as opened:
        opened.seek(BLOCK_BYTES // 2)
        opened.write(b"\xff")


def make_unreadable(file: Path) -> None:
    """Unlike permissions, this works for root."""
    file.unlink()
    file.symlink_to(file.name)


DAMAGES: dict[str, Callable[[Path], object]] = {
    "removed": Path.unlink,
    "truncated": lambda file: os.truncate(file, 1000),
    "overwritten": overwrite,
    "unreadable": make_unreadable,
    "folder removed": lambda file: shutil.rmtree(file.parent.parent, ignore_errors=True),
}


@pytest.fixture
def limited_client(tmp_path: Path) -> Iterator[Client]:
    options = {"memory_limit": "200MB", "local_directory": tmp_path / "scratch"}
    with Client(n_workers=2, threads_per_worker=1, set_as_default=False, **options) as client:
        yield client


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "reader"),
    [*((damage, "task") for damage in DAMAGES), ("folder removed", "peer"), ("truncated", "client")],
)
def test_lost_results_are_recomputed_and_later_ones_spill(
    limited_client: Client, tmp_path: Path, damage: str, reader: str
) -> None:
    blocks = limited_client.map(block, range(BLOCKS), workers=["worker-0"])
    wait(blocks)
    until(lambda: len(spill_files(tmp_path / "scratch")) >= BLOCKS // 4)
    for file in (damaged := spill_files(tmp_path / "scratch")):
        DAMAGES[damage](file)
    if reader == "client":
        found = [future.result(timeout=TIMEOUT_SECONDS)[-1] for future in blocks]
    else:
        worker = "worker-0" if reader == "task" else "worker-1"
        pairs = limited_client.map(lambda a, b: [a[-1], b[-1]], blocks[::2], blocks[1::2], workers=[worker])
        found = [last for pair in limited_client.gather(pairs) for last in pair]
    assert found == list(range(BLOCKS))
    later = limited_client.map(block, range(BLOCKS, 2 * BLOCKS), workers=["worker-0"])
    assert limited_client.gather(limited_client.map(len, later, workers=["worker-0"])) == [BLOCK_BYTES] * BLOCKS
    assert set(spill_files(tmp_path / "scratch")) - set(damaged)
