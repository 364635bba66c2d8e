"""The note that names the arguments of a failed call, and what it must not name."""

from __future__ import annotations

import datetime
import functools
import gc
import pickle
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dask
import numpy as np
import pytest

from starling import Client
from starling._core import call_notes
from starling._core.kept_calls import Callee, keep_arguments


def load(source: Any, year: int = 0, api_token: Any = None, *more: Any, **options: Any) -> None:
    raise ValueError("bad reading")


class Loader:
    def __call__(self, pin: int, year: int) -> None: ...

    def load(self, pin: int, year: int) -> None: ...


def note_for(function: Callable[..., Any], *args: Any, **kwargs: Any) -> str | None:
    error = ValueError()
    call_notes.add_note(error, (Callee("f", function, kwargs), keep_arguments(args)))
    return getattr(error, "__notes__", [None])[0]


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (np.float32(2.5), "2.5"),
        (datetime.date(1999, 12, 31), "1999-12-31"),
        (np.datetime64("1999-12-31"), "1999-12-31"),
        ("1999-12-31", "'1999-12-31'"),
        ("b.csv", "'b.csv'"),
        ("year=1999/part.0.parquet", "'year=1999/part.0.parquet'"),
        ("/no/such/folder", "'/no/such/folder'"),
        (Path("my readings"), "'my readings'"),
        ("https://ann:pa55@host/a.nc?sig=t0p#access=t0p", "'https://host/a.nc'"),
        ("s3://AKIA:pa/55@bucket/a", "'s3://bucket/a'"),
        ("jdbc:sqlserver://host;password=pa55", "'jdbc:sqlserver://host'"),
        ("jdbc:sqlserver://host;password=p@55", "'jdbc://...'"),
        ("https://host/a?$filter=id='a'&api_key=t0p", "'https://host/a'"),
        ("https://host/a?`b`&sig=t0p", "'https://host/a'"),
        ("https://host?mail=ann@example.org&sig=t0p", "'https://...'"),
        ("https://ann:pa?55@host/a", "'https://...'"),
        ("zip://a.csv::https://ann:pa55@host/b.zip?c='d'&sig=t0p", "'zip://a.csv::https://host/b.zip'"),
        ("/api/a?$filter='b'&sig=t0p", "'/api/a'"),
        ("/data/part-?.csv", "'/data/part-?.csv'"),
        (Path("https://host/a?$filter=id eq 'a'&sig=t0p"), "'https:/host/a'"),
    ],
)
def test_numbers_dates_paths_and_urls_are_named(value: Any, shown: str) -> None:
    assert note_for(load, value) == f"Raised by the call f(source={shown})"


@pytest.mark.parametrize(
    "value",
    [
        "hunter2",
        "4711",
        "ann@example.org",
        "ann.smith",
        "Qm9n/dXNLZXk3/Zm9yVGVzdHM0Mg",
        "/Qm9ndXNLZXk3/Zm9yVGVzdHM0Mg",
        "aGVhZA.Ym9keQ.c2ln",
        "ann:pa55@host/a.csv",
        "host=db password=pa55 file=a.csv",
        "https://host/a?$filter=id eq 1&sig=t0p",
        "see https://ann:pa55@host/a.csv",
        Path("https://ann:pa55@host/a.csv"),
        b"/data/a.csv",
        {"path": "/data/a.csv"},
        pytest.param(10**5000, id="huge"),
    ],
)
def test_nothing_else_is_named(value: Any) -> None:
    assert note_for(load, value) is None


@pytest.mark.parametrize("name", ["password", "apiKey", "secret_file", "PIN", "auth", "credentials", "otp_code"])
def test_a_parameter_that_is_named_like_a_secret_is_left_out(name: str) -> None:
    assert note_for(load, 1, **{name: 4711}) == "Raised by the call f(source=1, ...)"


@pytest.mark.parametrize(
    "function", [Loader(), Loader().load, functools.partial(Loader.load, None), functools.cache(Loader().load)]
)
def test_positional_arguments_have_the_names_of_their_parameters(function: Callable[..., Any]) -> None:
    assert note_for(function, 4711, 1999) == "Raised by the call f(..., year=1999)"


ARGUMENTS = ("/data/b.csv", 1999, 4711)
CALLS: dict[str, Callable[[Client], object]] = {
    "submit": lambda client: client.submit(load, *ARGUMENTS, user="ann").result(),
    "map": lambda client: client.gather(client.map(load, *zip(ARGUMENTS), user="ann")),
    "dependent": lambda client: client.submit(str, client.submit(load, *ARGUMENTS)).result(),
    "executor": lambda client: client.get_executor().submit(load, *ARGUMENTS).result(),
    "delayed": lambda client: dask.delayed(str)(dask.delayed(load)(*ARGUMENTS, user="ann")).compute(scheduler=client),
    "future of delayed": lambda client: client.compute(dask.delayed(load)(*ARGUMENTS)).result(),
}


@pytest.mark.parametrize("way", CALLS)
def test_a_failed_call_has_the_note(client: Client, way: str) -> None:
    with pytest.raises(ValueError, match="bad reading") as raised:
        CALLS[way](client)
    (note,) = raised.value.__notes__
    call, _, worker = note.partition(", on the worker ")
    assert call == "Raised by the call load(source='/data/b.csv', year=1999, ...)"
    assert worker in {entry["name"] for entry in client.scheduler_info(-1)["workers"].values()}
    assert b"b.csv" not in pickle.dumps(raised.value)


def test_a_built_in_function_has_the_note(client: Client) -> None:
    with pytest.raises(FileNotFoundError) as raised:
        dask.delayed(open)("absent.csv").compute(scheduler=client)
    assert "Raised by the call open(file='absent.csv')" in raised.value.__notes__
    assert "".join(raised.value.__notes__).count("on the worker ") == 1


def test_a_failed_future_keeps_neither_data_nor_its_function(client: Client) -> None:
    data, function = np.ones(3), functools.partial(load, year=3)
    references = [weakref.ref(data), weakref.ref(function)]
    future = client.submit(function, data)
    future.exception()
    del data, function
    gc.collect()
    assert [reference() for reference in references] == [None, None]
