"""The program that a journal belongs to."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from starling._resume.journal.records import digest
from starling._resume.observing import stamps


class Program(NamedTuple):
    name: str
    """The file name of the script, the name of the module, or `-c`."""
    script: str | None
    version: str
    """A hash of the text and of the arguments."""

    @classmethod
    def of_command(cls, arguments: Sequence[str]) -> Program:
        """Takes the arguments of `python`, from the script, `-m` or `-c` on."""
        if arguments[0] == "-c":
            return cls._create("-c", None, arguments[1:])
        if arguments[0] != "-m" or len(arguments) < 2:
            return cls._create(os.path.basename(arguments[0]), arguments[0], arguments[1:])
        return cls._create(arguments[1], _find_module(arguments[1]), arguments[2:])

    @classmethod
    def of_this_process(cls) -> Program:
        main = sys.modules["__main__"]
        script, spec = getattr(main, "__file__", None), getattr(main, "__spec__", None)
        name = spec.name.removesuffix(".__main__") if spec else os.path.basename(script or "-c")
        return cls._create(name, script, sys.argv[1:])

    @classmethod
    def _create(cls, name: str, script: str | None, arguments: Sequence[str]) -> Program:
        text = stamps.read_bytes(script) if script else None
        return cls(name, script and os.path.abspath(script), digest(repr((text, list(arguments))).encode()).hex())

    def find_other(self, manifest: Mapping[str, Any]) -> str | None:
        """The name of the manifest's program, unless it is this one."""
        name: str = manifest["program"]
        if "version" in manifest:
            return None if name == self.name else name
        # Version 1 has the first argument, which may be the launcher or the file of a module.
        name = os.path.basename(name)
        return None if name in ("__main__.py", "", self.name, os.path.basename(self.script or "")) else name


def _find_module(name: str) -> str | None:
    """The file of a module, without importing its package."""
    stems = (os.path.join(folder, *name.split(".")) for folder in sys.path)
    return next(filter(os.path.isfile, (stem + it for stem in stems for it in ("/__main__.py", ".py"))), None)
