"""Tests of the comparison and of the probes, without a cluster."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from count_probes import counting
from count_records import ReasonNeeded, Record

RECORD = Record("earlier", current={"calls": 1000}, release={"calls": 900})


def test_a_change_of_more_than_five_percent_fails_in_both_directions() -> None:
    assert RECORD.find_failures({"calls": 1050}) == RECORD.find_failures({"calls": 950}) == []
    assert RECORD.find_failures({"calls": 1051}) == ["calls 1000 -> 1051 (+5.1%)"]
    assert RECORD.find_failures({"calls": 949}) == ["calls 1000 -> 949 (-5.1%)"]


def test_a_rise_from_zero_and_a_missing_count_fail() -> None:
    assert Record(current={"tasks": 0}).find_failures({"tasks": 1}) == ["tasks 0 -> 1"]
    assert RECORD.find_failures({"tasks": 0}) == ["calls 1000 -> absent", "tasks absent -> 0"]


def test_notices_name_counts_above_the_release_and_close_to_the_limit() -> None:
    assert RECORD.find_notices({"calls": 990}) == []
    assert RECORD.find_notices({"calls": 991}) == ["calls 900 -> 991 (+10.1%) since the release: earlier"]
    assert "close to the limit" in RECORD.find_notices({"calls": 1045})[-1]


def test_an_update_without_a_reason_only_lowers() -> None:
    assert RECORD.update({"calls": 500}, "") == Record("earlier", {"calls": 500}, RECORD.release)
    assert RECORD.update({"calls": 1040}, "") == RECORD
    for measured in ({"calls": 1051}, {"calls": 0}, {}, {"calls": 1000, "tasks": 1}):
        with pytest.raises(ReasonNeeded):
            RECORD.update(measured, "")


def test_a_reason_replaces_the_earlier_one_only_where_a_count_rises() -> None:
    assert RECORD.update({"calls": 1040}, "new") == Record("new", {"calls": 1040}, RECORD.release)
    assert RECORD.update({"calls": 1005}, "new") == RECORD
    assert RECORD.update({"calls": 500}, "new").reason == "earlier"


def define(module: str, name: str, source: str) -> Any:
    variables = {"__name__": module}
    exec(source, variables)
    return variables[name]


def test_probes_match_any_module_of_their_package_and_exclude_waits() -> None:
    source = "class Task:\n def __init__(self): pass\n def wait(self): Task()"
    ours, foreign = define("starling.moved", "Task", source), define("dask", "Task", source)
    reached: set[str] = set()
    with counting(reached) as counts:
        for task_class in (ours, foreign, ours):
            task_class().wait()
    assert (counts["tasks"], reached) == (2, {"Task.__init__", "Task.wait"})


def test_a_broken_probe_fails_even_if_its_exception_is_swallowed() -> None:
    value_frame = define("starling", "value_frame", "def value_frame(renamed): pass")
    with pytest.raises(RuntimeError, match="a probe"), counting(set()), suppress(KeyError):
        value_frame([])
