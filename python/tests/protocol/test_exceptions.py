"""Exceptions that do not survive a plain pickle round trip."""

from __future__ import annotations

import dataclasses
import json
import threading
import traceback
from typing import Any

import pytest

import starling
from starling import Client


class TwoArguments(Exception):
    def __init__(self, one: int, two: int) -> None:
        super().__init__(f"{one} and {two}")


class Formatted(OSError):
    def __init__(self, row: int) -> None:
        super().__init__(f"bad row {row}")


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    row: int


class WithLock(Exception):
    def __init__(self) -> None:
        super().__init__("locked")
        self.lock = threading.Lock()


def fail(kind: type[Exception], *args: Any) -> None:
    raise kind(*args)


@pytest.mark.parametrize("given", [(TwoArguments, 1, 2), (Formatted, 1), (Frozen, 1), (WithLock,)])
def test_a_constructor_may_take_any_arguments(client: Client, given: tuple[Any, ...]) -> None:
    error = client.submit(fail, *given).exception()
    assert (type(error), str(error)) == (given[0], str(given[0](*given[1:])))


def test_a_large_attribute_is_truncated(client: Client) -> None:
    error = client.submit(json.loads, "[" + "1," * 10_000).exception()
    assert isinstance(error, json.JSONDecodeError)
    assert (error.pos > 19_000, len(error.doc)) == (True, 2048)


def test_a_large_argument_is_truncated(client: Client) -> None:
    error = client.submit(bytes.decode, b"a" * 20_000 + b"\xff").exception()
    assert isinstance(error, UnicodeDecodeError)
    assert error.start == 20_000


def test_an_unpicklable_exception_keeps_its_message_and_traceback(client: Client) -> None:
    error = client.submit(fail, ValueError, *range(20_000)).exception()
    assert isinstance(error, starling.TaskError)
    assert str(error).startswith("ValueError: (0, 1, 2")
    assert traceback.extract_tb(error.__traceback__)[-1].name == "fail"


def test_an_exception_may_be_its_own_cause(client: Client) -> None:
    def fail_in_a_circle() -> None:
        error = ValueError("again")
        raise error from error

    assert isinstance(client.submit(fail_in_a_circle).exception(), ValueError)


def test_a_frozen_exception_has_its_cause(client: Client) -> None:
    def fail_in_turn() -> None:
        raise Frozen(1) from KeyError()

    assert isinstance(client.submit(fail_in_turn).exception().__cause__, KeyError)
