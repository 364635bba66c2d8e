"""The bar asks a terminal where its cursor is, and stays away where it might harm text or input."""

from __future__ import annotations

import os
import termios

import pytest
from terminal_emulator import Emulator, emulated_terminal
from waiting import TIMEOUT_SECONDS, until

from starling._computations.screens import cursor
from starling._computations.screens.terminal import Terminal
from starling._computations.text import Progress

COLUMNS = 80


@pytest.fixture(autouse=True)
def patient_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cursor, "_ANSWER_SECONDS", TIMEOUT_SECONDS)


def show_bar(device: int, before: str = "", after: str = "") -> None:
    modes = termios.tcgetattr(device)
    with open(device, "w", closefd=False) as stream:
        stream.write(before)
        terminal = Terminal(stream)
        for _ in range(2):
            terminal.draw(Progress(0.0, "0 of 1 tasks"))
        terminal.finish(None, "last line")
        stream.write(after)
    assert termios.tcgetattr(device) == modes


def requests_of(screen: Emulator) -> int:
    return screen.text.count("\x1b[6n")


@pytest.mark.parametrize(("length", "has_bar"), [(10, True), (79, False), (80, False), (160, False), (200, True)])
def test_an_unfinished_line_of_any_length_stays_whole(length: int, has_bar: bool) -> None:
    with emulated_terminal(COLUMNS) as (screen, device):
        show_bar(device, "." * length, "ok")
    assert "".join(screen.lines) == "." * length + "ok"
    assert {len(line) for line in screen.lines[:-1]} <= {COLUMNS}
    assert bool(screen.frames) == has_bar


def test_the_last_line_follows_a_finished_line() -> None:
    with emulated_terminal(COLUMNS) as (screen, device):
        show_bar(device, "." * COLUMNS + "\n", "ok")
    assert screen.lines == ["." * COLUMNS, "last line", "ok"]


def test_what_was_typed_ahead_stays_for_the_program() -> None:
    with emulated_terminal(COLUMNS) as (screen, device):
        screen.type("yes\n")
        until(lambda: screen.lines)
        show_bar(device)
        assert os.read(device, 100) == b"yes\n"
    assert (screen.lines, requests_of(screen)) == (["yes", "last line"], 0)


def test_a_terminal_that_does_not_answer_is_asked_once_and_gets_the_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cursor, "_ANSWER_SECONDS", 0.01)
    with emulated_terminal(COLUMNS, answers=False) as (screen, device):
        show_bar(device, "year 1999 ... ", "ok")
    assert (screen.lines, requests_of(screen)) == (["last line", "year 1999 ... ok"], 1)
    assert screen.frames
