"""`MultiLock`: several locks acquired together."""

from __future__ import annotations

import concurrent.futures
import itertools
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, Lock, MultiLock
from starling._protocol.call_format import StandIn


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


def test_in_a_dask_program_a_waiter_reserves_its_free_locks(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StandIn, "is_used", True)
    both, second = MultiLock(["p", "q"], client), MultiLock(["q"], client)
    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        with MultiLock(["p"], client):
            acquired = threads.submit(both.acquire)
            until(lambda: Lock("multi-lock-reservation/q", client).get_value())
            assert not second.acquire(blocking=False)
        assert acquired.result()
    both.release()
    assert second.acquire(blocking=False)
    second.release()
