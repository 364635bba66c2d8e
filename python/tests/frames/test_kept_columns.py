"""Queries of a persisted frame reuse the columns that earlier ones have converted."""

import gc
import itertools
import weakref

import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from waiting import until

import starling
from starling._frames.run import kept_columns, plan_tables

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

DATA = pd.DataFrame({name: np.arange(40) % (number + 2) for number, name in enumerate("abcdef")})
OFFSETS = itertools.count(1)


@pytest.fixture
def copies(monkeypatch):
    """The columns of each conversion."""
    made, keep = [], plan_tables.keep_copy

    def record(client, costs, table, fields, futures):
        made.append("".join(field.key for field in fields if field.source == "column"))
        keep(client, costs, table, fields, futures)

    monkeypatch.setattr(plan_tables, "keep_copy", record)
    return made


def persist(data=DATA):
    """The labels are new, since an equal frame of an earlier test would share its partitions."""
    starling.wait(frame := dd.from_pandas(data.set_axis(data.index + next(OFFSETS)), 2).persist())
    return frame


def ask(frame, key, value, data=DATA):
    assert frame.groupby(key)[value].sum().compute().to_dict() == data.groupby(key)[value].sum().to_dict()


def all_kept(frame):
    return [copy for copies in kept_columns._copies.values() for copy in copies if copy.source == frame.expr._name]


def test_a_question_reuses_a_copy_that_has_its_columns(copies):
    frame = persist()
    ask(frame, "a", "b")
    ask(frame, "b", "a")
    assert frame.a.value_counts().compute().to_dict() == {0: 20, 1: 20}
    ask(frame, "a", "c")
    ask(frame, "a", "b")
    assert copies == ["ab", "ac"]


@pytest.mark.parametrize("by_client", [False, True])
def test_a_persisted_read_of_few_columns_has_its_fused_partitions(client, tmp_path, by_client):
    for number in range(4):
        DATA[number * 10 :][:10].to_parquet(tmp_path / f"{number}.parquet", index=False)
    lazy = dd.read_parquet(tmp_path, columns=["a", "b"])
    frame = client.persist(lazy) if by_client else lazy.persist()
    assert frame.npartitions == len(starling.futures_of(frame))
    ask(frame, "a", "b")


def test_frames_do_not_share_copies(copies):
    first, second = persist(), persist(DATA + 1)
    ask(first, "a", "b")
    ask(second, "a", "b", DATA + 1)
    assert copies == ["ab", "ab"]


def test_the_copies_of_a_frame_are_no_larger_than_it():
    frame = persist()
    for value in "bcdef":
        ask(frame, "a", value)
    assert [copy.fields[1].key for copy in all_kept(frame)] == list("cdef")


def test_nothing_is_kept_without_spare_memory(copies, monkeypatch):
    monkeypatch.setattr(kept_columns, "spare_bytes", lambda _: 0)
    frame = persist()
    ask(frame, "a", "b")
    ask(frame, "a", "b")
    assert (copies, all_kept(frame)) == (["ab", "ab"], [])


def test_a_cancelled_copy_is_made_again(client, copies):
    frame = persist()
    ask(frame, "a", "b")
    client.cancel(list(all_kept(frame)[0].futures))
    ask(frame, "a", "b")
    assert copies == ["ab", "ab"]


def test_a_copy_is_on_the_workers_and_goes_with_its_frame(client):
    frame = persist()
    ask(frame, "a", "b")
    keys = {future.key for future in all_kept(frame)[0].futures}
    copy = weakref.ref(all_kept(frame)[0])
    assert keys <= client.who_has().keys()
    del frame
    gc.collect()
    assert copy() is None
    until(lambda: keys.isdisjoint(client.who_has()))


def test_a_copy_goes_when_its_frame_is_cancelled(client):
    frame = persist()
    ask(frame, "a", "b")
    keys = {future.key for future in all_kept(frame)[0].futures}
    client.cancel(frame)
    assert all_kept(frame) == []
    gc.collect()
    until(lambda: keys.isdisjoint(client.who_has()))
