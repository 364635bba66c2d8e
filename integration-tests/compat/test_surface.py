"""The public API of each release is still there: that of Python, the command line, the routes and Rust."""

import re
import subprocess
import sys

from sandbox import NODE, RELEASES, ROOT
from surface import python_parameters, surface

RELEASED = {line for file in RELEASES.glob("*/surface*.txt") for line in file.read_text().splitlines()}


def test_nothing_released_is_gone() -> None:
    assert {line.split()[0] for line in RELEASED} == {"node", "python", "route"}
    gone = sorted(RELEASED - surface(NODE))
    assert not gone, "\n".join(["no longer true:", *gone])


def test_no_released_function_has_a_new_required_parameter() -> None:
    known = {line.partition(" as argument ")[0] for line in RELEASED}
    added = [
        f"{name}({parameter.name})"
        for name, parameters in python_parameters()
        for parameter in parameters
        if parameter.default is parameter.empty and parameter.name != "self"
        if f"python {name}" in known and f"python {name} takes {parameter.name}" not in known
    ]
    assert not added, f"these parameters need a default: {added}"


def test_the_rust_api_keeps_each_released_line() -> None:
    ended = subprocess.run([sys.executable, RELEASES.parent / "rust_api.py"], capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr


def test_datafusion_keeps_its_major_version() -> None:
    """Programs use its types as `starling::frame::datafusion`."""
    assert re.findall(r'name = "datafusion"\nversion = "(\d+)\.', (ROOT / "Cargo.lock").read_text()) == ["55"]
