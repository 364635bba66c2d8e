"""Runs a module's command line.

It ends with the program that started it, which holds the other end of standard input.
"""

from __future__ import annotations

import os
import runpy
import sys
import threading


def end_with_starter() -> None:
    sys.stdin.buffer.read()
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=end_with_starter, daemon=True).start()
    module = sys.argv[1]
    sys.argv = sys.argv[1:]
    runpy.run_module(module, run_name="__main__", alter_sys=True)
