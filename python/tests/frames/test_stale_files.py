"""A repeated task of `to_parquet(partition_on=...)` removes its own earlier files, and no others."""

from __future__ import annotations

import os
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dask.dataframe as dd
import pandas as pd
import pytest

import starling
from starling._shuffle.frames import stale_files


class Write:
    """Runs the attempts of a write of one partition in this process."""

    def __init__(self, root: Path, name_function: Callable[[int], str] | None = None) -> None:
        frame = dd.from_pandas(self.rows("a"), npartitions=1)
        lazy = frame.to_parquet(root, partition_on="key", write_index=False, name_function=name_function, compute=False)
        self.root, self.function = root, lazy.expr._lower().frame.io_func
        self.folder = str(root / ".manifests")

    @staticmethod
    def rows(keys: str) -> pd.DataFrame:
        return pd.DataFrame({"key": list(keys), "id": range(len(keys))})

    def attempt(self, keys: str) -> Any:
        return stale_files.write_partition(self.function, self.rows(keys), 0, self.folder)

    def finish(self, keys: str) -> list[str]:
        """Runs the last attempt and the barrier. Returns the folder of each remaining file."""
        stale_files._finish_write(self.function.fs, str(self.root), [self.attempt(keys)], None)
        return sorted(path.parent.name for path in self.root.rglob("*") if path.is_file())


@pytest.fixture
def messages(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    messages: list[str] = []
    monkeypatch.setattr(starling, "warn", lambda text, _: messages.append(text))
    return messages


def write_other_file(root: Path, seconds_from_now: int) -> None:
    (path := root / "key=a" / "part.0.parquet").parent.mkdir(exist_ok=True)
    path.write_text("of another write")
    os.utime(path, (time.time() + seconds_from_now,) * 2)


@pytest.mark.parametrize("name_function", [None, lambda _: f"{uuid.uuid4()}.parquet"])
def test_the_files_of_earlier_attempts_are_removed(tmp_path: Path, name_function: Any, messages: list[str]) -> None:
    write = Write(tmp_path, name_function)
    write.attempt("ab")
    write.attempt("ab")
    os.remove(write.attempt("ad")[-1] + ".end")
    assert (write.finish("bc"), messages) == (["key=b", "key=c"], [])


def test_a_file_that_an_attempt_has_only_listed_is_kept(tmp_path: Path, messages: list[str]) -> None:
    write = Write(tmp_path)
    write_other_file(tmp_path, -60)
    stale_files.write_manifest(write.function, 0, write.folder, "part.0.parquet", ["key=a", "key=d"])
    assert write.finish("b") == ["key=a", "key=b"]
    assert "has kept 1 files" in messages[0]


def test_a_file_that_another_write_has_replaced_is_kept(tmp_path: Path, messages: list[str]) -> None:
    write = Write(tmp_path)
    write.attempt("ad")
    write_other_file(tmp_path, 60)
    assert write.finish("b") == ["key=a", "key=b"]
    assert "key=a/part.0.parquet" in messages[0]
