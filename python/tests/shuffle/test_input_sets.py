"""Input sets: the reads of an exchange name one record, which stands for all its writes."""

from __future__ import annotations

import operator
import os
import time
from collections import Counter

import dask
import pytest
from waiting import until

from starling._core.session import Session
from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef


def exchange_of(name, sources, bundles, write=None):
    def default_write(source):
        return [(name, source, bundle) for bundle in range(bundles)]

    writes = {(f"write-{name}", it): Task((f"write-{name}", it), write or default_write, it) for it in range(sources)}
    tasks, keys = exchange_tasks(f"exchange-{name}", list(writes), bundles)
    return writes | tasks, keys


def reads_of(function, *inputs):
    keys = [("read", number) for number in range(len(inputs[0]))]
    return {key: Task(key, function, *[TaskRef(each[key[1]]) for each in inputs]) for key in keys}


def test_a_read_is_as_large_with_many_sources_as_with_few(client, monkeypatch):
    sizes, submit = [], Session.submit

    def measure(session, key, call, *args, **kwargs):
        if key == ("read", 0):
            sizes.append((sum(map(len, call[0])), len(call[1])))
        return submit(session, key, call, *args, **kwargs)

    monkeypatch.setattr(Session, "submit", measure)
    for sources in (4, 200):
        graph, keys = exchange_of("a", sources, 3)
        reads = reads_of(list, keys)
        assert client.get(graph | reads, list(reads)) == list(dask.get(graph | reads, list(reads)))
    assert sizes[0] == sizes[1]


def test_a_read_may_take_sets_beside_other_inputs(client):
    exchanges = [exchange_of(name, sources, 3) for name, sources in (("left", 5), ("single", 1), ("right", 7))]
    items = {("item", it): Task(("item", it), operator.getitem, TaskRef("items"), it) for it in range(3)}
    others = {"items": Task("items", list, "xyz"), "whole": Task("whole", str, 1), **items}
    reads = reads_of(lambda *inputs: inputs, ["whole"] * 3, *[keys for _, keys in exchanges], list(items))
    graph = {key: task for tasks, _ in exchanges for key, task in tasks.items()} | others | reads
    assert client.get(graph, list(reads)) == list(dask.get(graph, list(reads)))


def test_the_error_of_a_write_reaches_the_program(client):
    graph, keys = exchange_of("a", 4, 3, lambda source: [1 / (source - 2)] * 3)
    reads = reads_of(sum, keys)
    with pytest.raises(ZeroDivisionError):
        client.get(graph | reads, list(reads))


def test_a_failed_read_can_be_recreated_locally(client):
    def read(pieces):
        raise ValueError(f"{len(pieces)} pieces")

    graph, keys = exchange_of("a", 4, 3)
    reads = reads_of(read, keys)
    futures = client.get(graph | reads, list(reads), sync=False)
    with pytest.raises(ValueError, match="4 pieces"):
        client.recreate_error_locally(futures[1])


@pytest.mark.full_program
def test_a_worker_lost_after_the_reads_and_a_new_scheduler_repeat_only_its_writes(nodes, tmp_path):
    log, gate = tmp_path / "runs", tmp_path / "gate"

    def record(kind):
        with log.open("a") as file:
            file.write(f"{kind}:{os.environ['NODE']}\n")

    def write(source):
        record("write")
        return [source * 10 + bundle for bundle in range(4)]

    def read(pieces):
        record("read")
        return sum(pieces)

    def consume(*sums):
        record("consume")
        while not gate.exists():
            time.sleep(0.01)
        return sums

    def runs():
        return Counter(log.read_text().split() if log.exists() else ())

    for name in "ab":
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("NODE", name)
            nodes.start_worker(name)
    graph, keys = exchange_of("a", 12, 4, write)
    reads = reads_of(read, keys)
    graph |= reads | {"result": Task("result", consume, *map(TaskRef, reads))}
    with nodes.client() as client:
        client.wait_for_workers(2)
        future = client.get(graph, "result", sync=False)
        until(lambda: runs()["consume:a"] + runs()["consume:b"])
        # Only the worker of the last task has the outputs of its own reads.
        lost, other = "ab" if runs()["consume:a"] else "ba"
        before = runs()
        nodes.kill(lost)
        nodes.kill("scheduler")
        nodes.start_scheduler()
        gate.touch()
        assert future.result() == tuple(660 + 12 * bundle for bundle in range(4))
    repeated = runs() - before
    assert 0 < repeated[f"read:{other}"] <= before[f"read:{lost}"]
    assert repeated[f"write:{other}"] == before[f"write:{lost}"] < 12
