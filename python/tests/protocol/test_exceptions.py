"""Exceptions that do not survive a plain pickle round trip."""

from __future__ import annotations

import dataclasses
import json
import random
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


def test_a_large_attribute_is_cut(client: Client) -> None:
    error = client.submit(json.loads, "[" + "1," * 200_000).exception()
    assert isinstance(error, json.JSONDecodeError)
    assert (error.pos > 399_000, error.doc[:3], error.doc[-2:]) == (True, "[1,", "1,")
    assert "the attribute doc is too large" in error.__notes__[0]


def test_a_large_argument_is_cut(client: Client) -> None:
    error = client.submit(bytes.decode, b"a" * 400_000 + b"\xff").exception()
    assert isinstance(error, UnicodeDecodeError)
    assert error.start == 400_000


def test_an_unpicklable_exception_keeps_its_message_and_traceback(client: Client) -> None:
    error = client.submit(fail, ValueError, *range(100_000)).exception()
    assert isinstance(error, starling.TaskError)
    assert str(error).startswith("ValueError: (0, 1, 2")
    assert str(error).endswith("99998, 99999)")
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


def fail_with_body(seed: int, nbytes: int = 128 * 1024) -> None:
    error = OSError("not found")
    error.body = random.Random(seed).randbytes(nbytes)
    raise error


def has_whole_body(error: Any, seed: int) -> bool:
    explanations = [note for note in getattr(error, "__notes__", ()) if not note.startswith("Raised ")]
    return error.body == random.Random(seed).randbytes(128 * 1024) and not explanations


def test_a_large_error_arrives_whole_for_a_task_and_its_dependents(client: Client) -> None:
    failed = client.submit(fail_with_body, 1)
    for future in [failed, *client.map(max, [failed] * 3, range(3))]:
        assert has_whole_body(future.exception(), 1)
    with pytest.raises(OSError, match="not found") as raised:
        client.gather([failed])
    assert has_whole_body(raised.value, 1)


def test_a_large_error_arrives_whole_in_a_task(client: Client) -> None:
    def look() -> bool:
        return has_whole_body(starling.get_client().submit(fail_with_body, 2).exception(), 2)

    assert client.submit(look).result()


def test_a_large_error_of_an_actor_or_of_run_arrives_whole(client: Client) -> None:
    class Downloader:
        def download(self) -> None:
            fail_with_body(3)

    actor = client.submit(Downloader, actor=True).result()
    for call in (lambda: actor.download().result(), lambda: client.run(fail_with_body, 3)):
        with pytest.raises(OSError, match="not found") as raised:
            call()
        assert has_whole_body(raised.value, 3)


def test_a_large_error_arrives_whole_in_an_executor(client: Client) -> None:
    with client.get_executor() as executor:
        assert has_whole_body(executor.submit(fail_with_body, 4).exception(), 4)


def test_a_breakpoint_says_what_to_do(client: Client) -> None:
    def inspect_rows() -> int:
        breakpoint()
        return 1

    error = client.submit(inspect_rows).exception()
    assert isinstance(error, starling.TaskError)
    assert "breakpoint()" in str(error)
    assert "client.debug()" in str(error)
    assert traceback.extract_tb(error.__traceback__)[-1].name == "inspect_rows"
