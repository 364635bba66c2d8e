"""Runs a module as `python -m` does, and exits when the parent process closes standard input."""

from __future__ import annotations

import os
import runpy
import sys
import threading


def exit_with_parent() -> None:
    sys.stdin.buffer.read()
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=exit_with_parent, daemon=True).start()
    module = sys.argv[1]
    sys.argv = sys.argv[1:]
    runpy.run_module(module, run_name="__main__", alter_sys=True)
