"""The traceback that a failed task sends along for the dashboard."""

from __future__ import annotations

import pytest

from starling._protocol import error_format, public_tracebacks


def fail(depth: int, message: str) -> None:
    """Raises a chain of `depth` exceptions."""
    if depth == 1:
        raise KeyError("root")
    try:
        fail(depth - 1, message)
    except Exception as error:
        outer = ValueError(f"{message} {depth}")
        vars(outer)["__notes__"] = ["password = 'in a note'"]
        raise outer from error


def caught(depth: int, message: str) -> BaseException:
    with pytest.raises(ValueError, match=f" {depth}") as raised:
        fail(depth, message)
    return raised.value


def test_it_has_the_causes_first_and_no_source_notes_or_credentials() -> None:
    text = public_tracebacks.format_traceback(caught(2, "https://ada:hunter2@example.org/gains?key=hunter2"))
    assert text.index("in fail\nKeyError: 'root'") < text.index("in fail\nValueError: https://example.org/gains")
    assert not any(private in text for private in ("hunter2", "in a note", "raise outer"))


def test_a_long_chain_keeps_its_root() -> None:
    causes = public_tracebacks.causes_of(caught(20, "level"))
    assert [str(cause) for cause in causes] == ["level 19", "level 18", "'root'"]


def test_a_cycle_of_causes_ends() -> None:
    first, second = ValueError(), KeyError()
    first.__cause__, second.__cause__ = second, first
    assert public_tracebacks.causes_of(first) == [second]


@pytest.mark.parametrize("length", [10, 7_000, 1_000_000])
def test_it_is_sent_whatever_the_size_of_the_exception(length: int) -> None:
    _, packed = error_format.pack(caught(2, "ä" * length), worker="alpha")
    assert b"KeyError: 'root'\n\nThe above exception" in packed
    assert error_format.worker_of(packed) == "alpha"
