"""Lists the public surface: Python names and parameters, CLI commands and options, and dashboard routes.

`surface.py NODE` writes those of a release to `released-surface.txt`. The package `starling` must be importable.
"""

import inspect
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import starling

OPENAPI = Path(__file__).resolve().parents[2] / "crates/observe/openapi.json"
SNAPSHOT = Path(__file__).with_name("released-surface.txt")
"""The surface of the last release, without what an upgrade step has removed since."""


def surface(node: Path) -> set[str]:
    return {*python_lines(), *command_lines(node), *route_lines()}


def python_parameters() -> Iterator[tuple[str, list[inspect.Parameter]]]:
    """Each public name with its parameters, other than `*args` and `**kwargs`."""
    for name in starling.__all__:
        value = getattr(starling, name)
        yield name, parameters_of(value.__init__ if inspect.isclass(value) else value)
        if inspect.isclass(value) and not issubclass(value, BaseException):
            for member in dir(value):
                if not member.startswith("_"):
                    yield f"{name}.{member}", parameters_of(getattr(value, member))


def parameters_of(value: Any) -> list[inspect.Parameter]:
    try:
        parameters = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return []
    return [
        parameter for parameter in parameters if parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    ]


def python_lines() -> Iterator[str]:
    for name, parameters in python_parameters():
        yield f"python {name}"
        for position, parameter in enumerate(parameters):
            if parameter.kind is not parameter.KEYWORD_ONLY:
                yield f"python {name} takes {parameter.name} as argument {position}"
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                yield f"python {name} takes {parameter.name}"
            if parameter.default is not parameter.empty:
                yield f"python {name} has a default for {parameter.name}"


def command_lines(node: Path, *subcommand: str) -> Iterator[str]:
    """Each line begins with `node`, whatever the program's name is."""
    text = subprocess.run([node, *subcommand, "--help"], stdout=subprocess.PIPE, text=True, check=True).stdout
    command = " ".join(["node", *subcommand])
    yield command
    yield from (f"{command} {option}" for option in re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)", text, re.M))
    commands_section = re.search(r"^Commands:\n((?: .*\n)+)", text, re.M)
    for name in re.findall(r"^  (\w[\w-]*)", commands_section[1] if commands_section else "", re.M):
        if name != "help":
            yield from command_lines(node, *subcommand, name)


def route_lines() -> Iterator[str]:
    for path, methods in json.loads(OPENAPI.read_text())["paths"].items():
        yield from (f"route {method} {path}" for method in methods)


if __name__ == "__main__":
    lines = surface(Path(sys.argv[1]))
    SNAPSHOT.write_text("".join(f"{line}\n" for line in sorted(lines)))
