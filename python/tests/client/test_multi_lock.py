"""`MultiLock`: several locks acquired together."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, MultiLock


def test_holders_with_a_common_name_exclude_each_other(client: Client, tmp_path: Path) -> None:
    def hold(lock: MultiLock) -> None:
        with lock:
            for name in lock.names:
                (tmp_path / name).mkdir()
            assert not MultiLock(lock.names[:1]).acquire(blocking=False)
            for name in lock.names:
                (tmp_path / name).rmdir()

    client.gather(client.map(hold, map(MultiLock, list(itertools.permutations("abc", 2)) * 3), pure=False))


def test_a_timed_out_acquire_holds_no_locks(client: Client) -> None:
    both, first = MultiLock(["d", "e"], client), MultiLock(["d"], client)
    with MultiLock(["e"], client):
        assert not both.acquire(timeout="50 ms")
        with pytest.raises(TimeoutError):
            client.sync(both.acquire, callback_timeout="50 ms")
        assert first.acquire(timeout=TIMEOUT_SECONDS)
    with pytest.raises(ValueError, match="acquire them first"):
        both.release()


def test_num_locks_acquires_a_subset(client: Client) -> None:
    locks = [MultiLock(["x", "y", "z"], client) for _ in range(3)]
    taken = [lock.acquire(blocking=False, num_locks=count) for lock, count in zip(locks, (2, 2, 1), strict=True)]
    assert taken == [True, False, True]
    locks[0].release()
    assert locks[1].acquire(num_locks=2)
