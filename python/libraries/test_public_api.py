"""Compares Starling's stand-in with the real `distributed` and `dask_jobqueue`: each entry of their interface works,
cannot matter for a stated reason, or warns or is refused with advice."""

from __future__ import annotations

import pkgutil

import distributed
import pytest
from inventory import classify, dask_api, page, table

from starling._distributed import resolve
from starling._settings import jobqueue, options
from starling._settings.support import SupportStatus
from starling._settings.table import SETTINGS


def test_each_name_member_and_parameter_is_classified():
    assert [entry.name for entry in classify.entries() if entry.support is None] == []
    names = {entry.name for entry in classify.entries()}
    assert {"distributed.wait", "Client.map", "Client.map(key=)", "dask_jobqueue.SLURMJob(account=)"} <= names


def test_each_row_of_the_table_applies():
    assert table.ROWS.keys() - {entry.row for entry in classify.entries()} == set()


def test_what_does_not_work_has_a_reason_or_advice():
    supports = [entry.support for entry in classify.entries() if entry.support] + [
        it.support for it in SETTINGS.values()
    ]
    assert all(support.text for support in supports if support.status is not SupportStatus.WORKS)


def test_a_parameter_that_is_missing_or_never_read_is_unclassified():
    def theirs(used, unread, absent): ...

    assert [entry.support is None for entry in classify._parameters("f", theirs, resolve("distributed.wait"))] == [
        True
    ] * 3
    assert classify._is_used(resolve("distributed.get_client"), "address")
    assert not classify._is_used(resolve("distributed.get_client"), "resolve_address")


def test_each_setting_is_classified_and_has_its_default():
    assert {key: setting.default for key, setting in SETTINGS.items()} == dask_api.settings_of("distributed")


def test_each_setting_of_jobqueue_has_its_default():
    theirs = dask_api.settings_of("dask_jobqueue")
    assert {key: jobqueue.section(key.split(".")[1]).get(key.split(".")[2], "missing") for key in theirs} == theirs


@pytest.mark.parametrize(
    ("command", "known"), [("scheduler", options.SCHEDULER_OPTIONS), ("worker", options.WORKER_OPTIONS)]
)
def test_each_option_is_classified(command, known):
    assert dask_api.options_of(command) == known.keys()


def test_the_page_of_differences_is_current():
    assert page.PAGE.read_text() == page.text(), "run `python/libraries/check --page`"


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:8786", "127.0.0.1:1", "tls://[::1]:9", "tcp://localhost:80"])
@pytest.mark.parametrize(
    "function", ["get_address_host", "get_address_host_port", "normalize_address", "parse_address", "resolve_address"]
)
def test_addresses_are_read_as_dask_reads_them(function: str, address: str) -> None:
    assert resolve(f"distributed.comm.{function}")(address) == getattr(distributed.comm, function)(address)


@pytest.mark.parametrize(
    ("name", "calls"),
    [
        ("deploy.utils.nprocesses_nthreads", [(cores,) for cores in range(1, 200)]),
        ("utils.format_dashboard_link", [("host", 8787)]),
        ("utils.get_ip_interface", [("lo",)]),
        ("utils.nbytes", [(b"abc",), (memoryview(b"abcd").cast("H"),)]),
        ("utils.parse_ports", [(None,), (80,), ("80",), ("80:82",), ([1, 3],)]),
        ("worker_memory.parse_memory_limit", [(limit, 1) for limit in (None, 0, "0", 1e6, "1e6", "2 MiB")]),
    ],
)
def test_helpers_answer_as_dasks_do(name: str, calls: list[tuple[object, ...]]) -> None:
    ours, theirs = resolve(f"distributed.{name}"), pkgutil.resolve_name(f"distributed.{name}")
    options = {"logger": None} if name.endswith("memory_limit") else {}
    assert [ours(*call, **options) for call in calls] == [theirs(*call, **options) for call in calls]
