"""Input sets: the joins of an exchange name one record, which stands for all its cuts."""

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


def exchange_of(name, sources, bundles, cut=None):
    def default_cut(source):
        return [(name, source, bundle) for bundle in range(bundles)]

    cuts = {(f"cut-{name}", it): Task((f"cut-{name}", it), cut or default_cut, it) for it in range(sources)}
    tasks, keys = exchange_tasks(f"exchange-{name}", list(cuts), bundles)
    return cuts | tasks, keys


def joins_of(function, *inputs):
    keys = [("join", number) for number in range(len(inputs[0]))]
    return {key: Task(key, function, *[TaskRef(each[key[1]]) for each in inputs]) for key in keys}


def test_a_join_is_as_large_with_many_sources_as_with_few(client, monkeypatch):
    sizes, submit = [], Session.submit

    def measure(session, key, call, *args, **kwargs):
        if key == ("join", 0):
            sizes.append((sum(map(len, call[0])), len(call[1])))
        return submit(session, key, call, *args, **kwargs)

    monkeypatch.setattr(Session, "submit", measure)
    for sources in (4, 200):
        graph, keys = exchange_of("a", sources, 3)
        joins = joins_of(list, keys)
        assert client.get(graph | joins, list(joins)) == list(dask.get(graph | joins, list(joins)))
    assert sizes[0] == sizes[1]


def test_a_join_may_take_sets_beside_other_inputs(client):
    exchanges = [exchange_of(name, sources, 3) for name, sources in (("left", 5), ("single", 1), ("right", 7))]
    items = {("item", it): Task(("item", it), operator.getitem, TaskRef("items"), it) for it in range(3)}
    others = {"items": Task("items", list, "xyz"), "whole": Task("whole", str, 1), **items}
    joins = joins_of(lambda *inputs: inputs, ["whole"] * 3, *[keys for _, keys in exchanges], list(items))
    graph = {key: task for tasks, _ in exchanges for key, task in tasks.items()} | others | joins
    assert client.get(graph, list(joins)) == list(dask.get(graph, list(joins)))


def test_the_error_of_a_cut_reaches_the_program(client):
    graph, keys = exchange_of("a", 4, 3, lambda source: [1 / (source - 2)] * 3)
    joins = joins_of(sum, keys)
    with pytest.raises(ZeroDivisionError):
        client.get(graph | joins, list(joins))


def test_a_failed_join_can_be_recreated_locally(client):
    def join(pieces):
        raise ValueError(f"{len(pieces)} pieces")

    graph, keys = exchange_of("a", 4, 3)
    joins = joins_of(join, keys)
    futures = client.get(graph | joins, list(joins), sync=False)
    with pytest.raises(ValueError, match="4 pieces"):
        client.recreate_error_locally(futures[1])


@pytest.mark.full_program
def test_a_worker_lost_after_the_joins_and_a_new_scheduler_repeat_only_its_cuts(nodes, tmp_path):
    log, gate = tmp_path / "runs", tmp_path / "gate"

    def record(kind):
        with log.open("a") as file:
            file.write(f"{kind}:{os.environ['NODE']}\n")

    def cut(source):
        record("cut")
        return [source * 10 + bundle for bundle in range(4)]

    def join(pieces):
        record("join")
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
    graph, keys = exchange_of("a", 12, 4, cut)
    joins = joins_of(join, keys)
    graph |= joins | {"result": Task("result", consume, *map(TaskRef, joins))}
    with nodes.client() as client:
        client.wait_for_workers(2)
        future = client.get(graph, "result", sync=False)
        until(lambda: runs()["consume:a"] + runs()["consume:b"])
        # Only the worker of the last task has the outputs of its own joins.
        lost, other = "ab" if runs()["consume:a"] else "ba"
        before = runs()
        nodes.kill(lost)
        nodes.kill("scheduler")
        nodes.start_scheduler()
        gate.touch()
        assert future.result() == tuple(660 + 12 * bundle for bundle in range(4))
    repeated = runs() - before
    assert 0 < repeated[f"join:{other}"] <= before[f"join:{lost}"]
    assert repeated[f"cut:{other}"] == before[f"cut:{lost}"] < 12
