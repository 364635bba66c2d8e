"""The partitions of bags pass between tasks without pickles, and stay private."""

import collections
import gc
import os
import sys

import dask
import dask.bag as db
import numpy as np
import pytest

from starling._protocol import fresh_lists, full_collections, fused_steps, serialization

pytestmark = pytest.mark.own_cluster

SHARED = [1]


def records(extra=lambda: None):
    """The extra value is in the last of several batches."""
    return [*({"id": number, "tags": [str(number), (1, 2), ([],)]} for number in range(600)), {"deep": [extra()]}]


def cycle():
    items = []
    items.append(items)
    return items


def test_the_next_step_takes_fresh_records_themselves(monkeypatch):
    outputs = {0: records()}
    monkeypatch.delattr(serialization, "loads")
    fused_steps._isolate(outputs, 0)
    assert outputs[0] == records()


@pytest.mark.parametrize(
    "extra",
    [
        lambda: SHARED,
        lambda: (SHARED,),
        lambda held=([],): held,
        lambda held={}: held.values(),
        lambda: {object(): 1},
        lambda: [[]] * 2,
        lambda: np.float64(1),
        bytearray,
        collections.OrderedDict,
        cycle,
    ],
)
def test_records_with_a_shared_or_unknown_object_are_not_fresh(extra):
    assert not fresh_lists.has_fresh_items(records(extra))


@pytest.mark.parametrize("make", [records, lambda: list(range(100))])
def test_a_list_that_its_function_keeps_is_copied(make):
    original = make()
    outputs = {0: original}
    fused_steps._isolate(outputs, 0)
    last = outputs[0].pop()
    if type(last) is dict:
        last.clear()
    assert original == make()


def test_the_first_consumer_takes_the_list_and_a_later_one_an_unchanged_copy():
    pieces = serialization.dumps(fresh_lists.mark_intermediate(records()).pack())
    assert fresh_lists.is_packed(pieces)
    (original,) = fresh_lists.kept.values()
    assert serialization.loads(pieces) is original
    original[0].clear()
    assert serialization.loads(pieces) == records()


@pytest.mark.parametrize("fault", ["crash", "retry"])
def test_a_consumer_that_changes_its_records_and_fails_affects_nothing_else(client, tmp_path, fault):
    def produce(_):
        with (tmp_path / "calls").open("a") as log:
            log.write(".")
        return [{"id": number} for number in range(100)]

    def take_and_fail_once(record):
        number = record.pop("id")
        if number == 50 and not (tmp_path / "failed").exists():
            (tmp_path / "failed").touch()
            if fault == "crash":
                os._exit(1)
            raise ConnectionError
        return number

    bag = db.range(2, npartitions=2).map_partitions(produce)
    sums = bag.map(take_and_fail_once).sum(), bag.map(lambda record: record.pop("id")).sum()
    assert dask.compute(*sums, scheduler=client, retries=int(fault == "retry")) == (9900, 9900)
    assert (tmp_path / "calls").read_text() == ".."


def test_a_map_needs_no_iterator_of_dask_unless_it_has_several_bags(client):
    bag = db.range(2, npartitions=1)
    assert "__next__" not in bag.map(lambda _: sys._getframe(1).f_code.co_name).compute(scheduler=client)
    assert bag.map(pow, exp=3).map(pow, exp=bag).compute(scheduler=client) == [1, 1]
    with pytest.raises(ValueError, match="identically partitioned"):
        bag.map(pow, db.range(3, npartitions=1)).compute(scheduler=client)


def test_full_collections_are_deferred_only_in_a_worker_and_for_a_while(monkeypatch):
    usual = gc.get_threshold()
    assert fresh_lists.has_fresh_items([{} for _ in range(3000)])
    assert gc.get_threshold() == usual
    monkeypatch.setattr(full_collections, "_usual_thresholds", usual)
    monkeypatch.setattr(full_collections, "_DURATION_SECONDS", 0)
    assert fresh_lists.has_fresh_items([{} for _ in range(3000)])
    deferred = gc.get_threshold()
    full_collections.resume_if_due()
    assert deferred == (*usual[:2], 20 * usual[2])
    assert gc.get_threshold() == usual
