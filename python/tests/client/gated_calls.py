"""Calls that run until a test lets them end. A worker that replaces a killed process imports this quickly."""

import os
import time
from pathlib import Path

from waiting import until

KILL_SECONDS = 1.5
"""By then a cancelled call has been killed."""


class Call:
    """The traces of a call of `work`, which runs until the test lets it end."""

    def __init__(self, folder, name="call"):
        self.path = folder / name

    def __dask_tokenize__(self):
        return str(self.path)

    def lines(self):
        return self.path.read_text().splitlines() if self.path.exists() else []

    def has_begun(self):
        return bool(self.lines())

    def events(self):
        return [line.split()[0] for line in self.lines()]

    def is_running(self):
        return Path(f"/proc/{self.lines()[0].split()[1]}").exists() and "end" not in self.events()

    def may_end(self):
        return self.path.with_suffix(".go").exists()

    def let_end(self):
        self.path.with_suffix(".go").touch()

    def note(self, event):
        with self.path.open("a") as file:
            print(event, os.getpid(), file=file)

    def assert_finishes(self):
        time.sleep(KILL_SECONDS)
        assert self.is_running()
        self.let_end()
        until(lambda: self.events() == ["begin", "end"])

    def assert_killed(self):
        until(lambda: not self.is_running())
        assert self.events() == ["begin"]


def work(call, value=None):
    call.note("begin")
    try:
        while not call.may_end():
            time.sleep(0.01)
    finally:
        call.note("end")
    return value


def work_on_block(block, call):
    return work(call, block)


def touch(value, path):
    Path(path).touch()
    return value


def fail_after(call):
    while not call.has_begun():
        time.sleep(0.01)
    raise ValueError("a bad row")
