"""Tests that the last release's Python API, command line and HTTP routes still exist."""

from sandbox import NODE
from surface import SNAPSHOT, python_parameters, surface

RELEASED = set(SNAPSHOT.read_text().splitlines())


def test_nothing_released_is_gone() -> None:
    assert {line.split()[0] for line in RELEASED} == {"node", "python", "route"}
    removed = sorted(RELEASED - surface(NODE))
    assert not removed, "\n".join(["restore these, or delete their lines and write an upgrade step:", *removed])


def test_no_released_function_has_a_new_required_parameter() -> None:
    released_lines = {line.partition(" as argument ")[0] for line in RELEASED}
    added = [
        f"{name}({parameter.name})"
        for name, parameters in python_parameters()
        for parameter in parameters
        if parameter.default is parameter.empty and parameter.name != "self"
        if f"python {name}" in released_lines and f"python {name} takes {parameter.name}" not in released_lines
    ]
    assert not added, f"these parameters need a default: {added}"
