"""What is left of an exception after `pack` and `unpack`, without a cluster."""

from __future__ import annotations

import asyncio
import builtins
import gc
import inspect
import io
import json
import logging
import pdb
import pickle
import random
import threading
import traceback
import types
import weakref
from collections.abc import Callable
from typing import Any

import pytest

from starling import errors
from starling._protocol import error_format, plain_pickles

KIB = 1024
SCHEDULER_BYTES_MAX = 17 * KIB - 1


def needs_groups(test: Callable[..., None]) -> object:
    """Gives the test the class of groups. Python 3.10 has none, and so no such test."""
    kind = getattr(builtins, "ExceptionGroup", None)
    return kind and pytest.mark.parametrize("kind", [kind])(test)


def caught(function: Callable[..., object], *args: Any) -> BaseException:
    try:
        function(*args)
    except BaseException as error:
        return error
    raise AssertionError("nothing was raised")


def sent(error: BaseException, has_file: bool = True) -> Any:
    files: list[bytes] = []

    def store(records: bytes) -> error_format.UncutRecordsFile:
        files.append(records)
        return error_format.UncutRecordsFile("tcp://worker", "name", len(records))

    text, packed = error_format.pack(error, store if has_file else None)
    assert len(packed) <= SCHEDULER_BYTES_MAX
    assert (error_format.location_of(packed) is not None) == bool(files)
    return error_format.unpack(errors.RAISED, text, packed, uncut_records=files[0] if files else None)


def shown(error: BaseException) -> str:
    return "".join(traceback.format_exception(error))


def notes(error: BaseException) -> str:
    return " ".join(getattr(error, "__notes__", ()))


def noise(nbytes: int) -> bytes:
    return random.Random(nbytes).randbytes(nbytes)


def share(total: int, people: int) -> float:
    fee = 1
    return fee + total / people


def with_cause() -> None:
    raise ValueError("no share") from caught(share, 6, 0)


def with_context() -> None:
    try:
        share(6, 0)
    except ZeroDivisionError:
        {}["fallback"]


def with_hidden_context() -> None:
    try:
        share(6, 0)
    except ZeroDivisionError:
        raise ValueError("no share") from None


def with_itself() -> None:
    error = ValueError("again")
    raise error from error


def with_cycle() -> None:
    first, second = caught(share, 6, 0), KeyError("second")
    first.__cause__ = second
    raise second from first


def with_notes() -> None:
    # The pickle of this class leaves out its attributes.
    cause = caught(json.loads, "{")
    cause.__notes__ = ["in a.json"]
    error = ValueError("no settings")
    error.__notes__ = ["first", "second"]
    raise error from cause


def over_two_lines() -> None:
    share(
        6, 0,
    )  # fmt: skip


@pytest.mark.parametrize(
    "function", [with_cause, with_context, with_hidden_context, with_itself, with_cycle, with_notes, over_two_lines]
)
def test_an_exception_prints_as_it_would_locally(function: Callable[[], None]) -> None:
    original = caught(function)
    error = sent(original)
    assert shown(error) == shown(original)
    assert (type(error.__cause__), type(error.__context__)) == (type(original.__cause__), type(original.__context__))
    assert (notes(error), notes(error.__cause__)) == (notes(original), notes(original.__cause__))


def test_logging_shows_the_lines(caplog: pytest.LogCaptureFixture) -> None:
    logging.getLogger("job").error("failed", exc_info=sent(caught(with_context)))
    assert "return fee + total / people" in caplog.text
    assert "During handling of the above exception" in caplog.text


def test_frames_have_the_right_lines_and_no_variables() -> None:
    original = caught(share, 6, 0)
    error = sent(original)
    gc.collect()
    pairs = zip(traceback.walk_tb(error.__traceback__), traceback.walk_tb(original.__traceback__), strict=True)
    for (frame, line), (real, real_line) in pairs:
        assert (line, frame.f_lineno, frame.f_globals["__name__"]) == (real_line, real_line, __name__)
        assert inspect.getsource(frame) == inspect.getsource(real)
        assert (dict(frame.f_locals), frame.f_back) == ({}, None)


def test_an_exception_does_not_keep_the_variables_of_its_receiver() -> None:
    def receive() -> tuple[BaseException, weakref.ref[threading.Event]]:
        local = threading.Event()
        return error_format.unpack(errors.RAISED, *packed), weakref.ref(local)

    packed = error_format.pack(caught(share, 6, 0))
    error, reference = receive()
    assert (type(error), reference()) == (ZeroDivisionError, None)


def test_pdb_lists_the_failing_line() -> None:
    screen = io.StringIO()
    commands = io.StringIO("list\nlonglist\np sorted(locals())\nup\nquit\n")
    debugger = pdb.Pdb(stdin=commands, stdout=screen, nosigint=True, readrc=False)
    debugger.reset()
    debugger.interaction(None, sent(caught(share, 6, 0)).__traceback__)
    marked = [line.partition("->")[2].strip() for line in screen.getvalue().splitlines() if "->\t" in line]
    assert marked == ["return fee + total / people"] * 2
    assert "[]" in screen.getvalue()
    assert "-> function(*args)" in screen.getvalue()


def test_pytest_shows_only_the_function() -> None:
    report = str(pytest.ExceptionInfo.from_exception(sent(caught(share, 6, 0))).getrepr(showlocals=True))
    assert "def share(total" in report
    assert ">       return fee + total / people" in report
    assert "def noise" not in report


def test_a_deep_traceback_keeps_both_ends() -> None:
    def descend(depth: int) -> float:
        return descend(depth - 1) if depth else share(6, 0)

    error = sent(caught(descend, 300))
    names = [entry.name for entry in traceback.extract_tb(error.__traceback__)]
    assert (len(names), names[0], names[-1]) == (256, "caught", "share")
    assert "cut 47 calls" in notes(error)


@needs_groups
def test_the_members_of_a_task_group_keep_their_tracebacks(kind: Any) -> None:
    async def parse() -> None:
        with_cause()

    async def parse_all() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(parse())

    original = kind("outer", [caught(asyncio.run, parse_all()), caught(with_notes)])
    assert shown(sent(original)) == shown(original)


@needs_groups
def test_a_group_keeps_its_class_and_its_odd_members(kind: Any) -> None:
    class Batch(kind):
        def __new__(cls, members: list[Exception], code: int) -> Batch:
            group = super().__new__(cls, f"code {code}", members)
            group.code = code
            return group

    locked = KeyError(threading.Lock())
    original = Batch([locked, ValueError("plain")], 7)
    locked.__context__ = original
    error = sent(original)
    assert (type(error), error.code, error.message) == (Batch, 7, "code 7")
    assert [type(member) for member in error.exceptions] == [KeyError, ValueError]
    assert error.exceptions[0].__context__ is error
    assert type(sent(kind.__base__("stopped", [asyncio.CancelledError()])).exceptions[0]) is asyncio.CancelledError


@needs_groups
def test_a_large_group_says_what_is_cut(kind: Any) -> None:
    many = sent(kind("many", [ValueError(number) for number in range(1500)]))
    assert (len(many.exceptions), notes(many)) == (999, "Starling has cut 501 of the 1,500 members.")
    large = sent(kind("large", [ValueError(noise(100 * KIB + number)) for number in range(20)]))
    assert ["args[0] is too large" in notes(member) for member in large.exceptions] == [True] * 20


def test_a_long_chain_says_where_it_ends() -> None:
    original = ValueError(0)
    for number in range(1, 1100):
        cause, original = original, ValueError(number)
        original.__cause__ = cause
    error, count = sent(original), 1
    while error.__cause__ is not None:
        error, count = error.__cause__, count + 1
    assert (count, notes(error)) == (1000, "Starling has cut the exceptions that led to this one.")


@pytest.mark.parametrize("nbytes", [KIB, 14 * KIB, 15 * KIB, 16 * KIB, 128 * KIB, 255 * KIB])
def test_attributes_arrive_whole_up_to_the_limit(nbytes: int) -> None:
    original = OSError(5, "not found")
    original.response = types.SimpleNamespace(status_code=404, body=noise(nbytes))
    original.__cause__ = ValueError(noise(nbytes + 1))
    error = sent(original)
    assert (error.errno, error.response, error.__cause__.args) == (5, original.response, original.__cause__.args)
    assert notes(error) == ""


def test_a_repetitive_attribute_needs_no_file() -> None:
    assert sent(ValueError("<p>Sorry</p>" * 10_000), has_file=False).args == ("<p>Sorry</p>" * 10_000,)


@pytest.mark.parametrize("has_file", [True, False])
def test_only_what_is_too_large_is_cut(has_file: bool) -> None:
    original = ValueError(f"head {noise(300 * KIB).hex()} tail")
    original.rows, original.small = list(range(10**5)), {"page": noise(500)}
    error = sent(original, has_file)
    head, mark, tail = str(error).partition(" characters cut ...] ")
    assert (head[:5], bool(mark), tail[-5:]) == ("head ", True, " tail")
    assert (error.small, error.rows[:7]) == (original.small, "[0, 1, ")
    assert notes(error) == (
        "Starling has cut this exception: args[0] is too large, and keeps both ends; "
        "the attribute rows is too large, and is replaced by its repr."
    )


def test_an_unpicklable_attribute_leaves_the_others_whole() -> None:
    original = ValueError("locked")
    original.lock, original.body = threading.Lock(), noise(128 * KIB)
    error = sent(original)
    assert error.body == original.body
    assert "the attribute lock cannot be pickled" in notes(error)


def test_a_large_note_keeps_both_ends() -> None:
    original = ValueError("no")
    original.__notes__ = ["short", f"head {'x' * 10**6} tail"]
    short, large, explanation = sent(original).__notes__
    assert (short, large[:5], large[-5:]) == ("short", "head ", " tail")
    assert "__notes__ is too large" in explanation


def test_an_error_that_an_earlier_release_has_stored_loads() -> None:
    line = share.__code__.co_firstlineno + 2
    cause = pickle.dumps((pickle.dumps(ZeroDivisionError("by zero"), 5), [(__file__, line, "share")], b""), 5)
    stored = pickle.dumps((b"", [("<string>", 0, "<module>")], cause), 5)
    error = error_format.unpack(errors.RAISED, "Odd: no share", stored)
    assert (type(error), str(error), type(error.__cause__)) == (errors.TaskError, "Odd: no share", ZeroDivisionError)
    frame = error.__cause__.__traceback__.tb_frame
    assert (frame.f_lineno, frame.f_code.co_firstlineno) == (line, line - 2)


@pytest.mark.parametrize("nbytes", [0, 14 * KIB, 128 * KIB])
def test_an_earlier_release_finds_the_pickle_that_it_knows(nbytes: int) -> None:
    original = caught(with_cause)
    original.body = noise(nbytes)
    _, packed = error_format.pack(
        original, lambda records: error_format.UncutRecordsFile("worker", "name", len(records))
    )
    pickled, entries, cause = plain_pickles.loads(packed)
    assert (pickle.loads(pickled).args, pickle.loads(pickled).body == original.body) == (("no share",), nbytes < 10**5)
    assert entries[-1] == (__file__, with_cause.__code__.co_firstlineno + 1, "with_cause")
    assert isinstance(pickle.loads(plain_pickles.loads(cause)[0]), ZeroDivisionError)
