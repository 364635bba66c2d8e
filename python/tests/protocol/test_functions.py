"""The cache of pickled functions, which is invalidated when a function changes."""

from __future__ import annotations

import importlib
import pickle
import sys
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from starling import Client
from starling._protocol import function_pickles


def program(text: str) -> dict[str, Any]:
    """The variables of a script."""
    variables: dict[str, Any] = {"__name__": "__main__"}
    exec(text, variables)
    return variables


def result(variables: dict[str, Any]) -> Any:
    """What `f` returns after it was sent."""
    return pickle.loads(function_pickles.dumps(variables["f"])[0])()


@pytest.mark.parametrize(
    "text",
    [
        "f = lambda: 1",
        "import math\nscale = 2\ndef f(x: list[int] | None = (1, 'a'), *, y: float = 0.5): return math.pi * scale",
        "from json import dumps\ndef g(n): return n and f(n - 1)\ndef f(n): return dumps(g(n))",
    ],
)
def test_a_function_that_stays_the_same_is_pickled_once(text: str) -> None:
    function = program(text)["f"]
    # The first pickle may import modules.
    function_pickles.dumps(function)
    assert function_pickles.dumps(function)[0] is function_pickles.dumps(function)[0]


@pytest.mark.parametrize(
    ("text", "change"),
    [
        ("x = 1\nf = lambda: x", "x = 2"),
        ("x = 1\nf = lambda: repr(x)", "x = True"),
        ("x = 0.0\nf = lambda: repr(x)", "x = -0.0"),
        ("x = 1\nf = lambda: (lambda: x)()", "x = 2"),
        ("x = [1]\nf = lambda: x[0]", "x[0] = 2"),
        ("x = ([1],)\nf = lambda: x[0][0]", "x[0][0] = 2"),
        ("x = ((1,), 2)\nf = lambda: x", "x = ((1, 2),)"),
        ("f = lambda: abs(-1)", "abs = str"),
        ("abs = str\nf = lambda: abs(-1)", "del abs"),
        ("import math as m\nf = lambda: m.sqrt(4).__class__", "import cmath as m"),
        ("import types\nm = types.ModuleType('m')\nm.x = 1\nf = lambda: m.x", "m.x = 2"),
        ("x = 1\ng = lambda: x\nf = lambda: g()", "x = 2"),
        ("g = lambda: 1\nf = lambda: g()", "g = lambda: 2"),
        ("g = lambda: 1\nf = lambda: g()", "g.__code__ = (lambda: 2).__code__"),
        ("new = lambda: lambda: 1\ng = h = new()\nf = lambda: g is h", "h = new()"),
        ("class C: x = 1\nf = lambda: C.x", "C.x = 2"),
        ("def f(): return f.x\nf.x = 1", "f.x = 2"),
        ("f = lambda x=1: x", "f.__defaults__ = (2,)"),
        ("f = lambda x=[1]: x[0]", "f.__defaults__[0][0] = 2"),
        ("f = lambda *, x=1: x", "f.__kwdefaults__['x'] = 2"),
        ("f = (lambda x: lambda: x)(1)", "f.__closure__[0].cell_contents = 2"),
        ("def f(): return f.__doc__", "f.__doc__ = 'new'"),
        ("def f(): return f.__annotations__", "f.__annotations__['x'] = int"),
        ("x = (0,) * 300\ny = 1\nf = lambda: (x, y)", "y = 2"),
    ],
)
def test_a_change_reaches_the_next_pickle(text: str, change: str) -> None:
    variables = program(text)
    before = repr(result(variables))
    result(variables)
    exec(change, variables)
    assert before != repr(result(variables)) == repr(variables["f"]())


def test_a_registered_module_is_sent_with_its_code(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sent_along.py").write_text("def double(x):\n    return 2 * x\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("sent_along")
    assert isinstance(client.submit(module.double, 1).exception(), ModuleNotFoundError)
    cloudpickle.register_pickle_by_value(module)
    try:
        futures = [client.submit(module.double, 2), *client.map(lambda f: f(3), [module.double])]
    finally:
        cloudpickle.unregister_pickle_by_value(module)
        del sys.modules["sent_along"]
    assert client.gather(futures) == [4, 6]


@pytest.mark.parametrize(
    "text",
    [
        "seen = []\ndef f(x): seen.append(x); return len(seen)",
        "def f(x, seen=[]): seen.append(x); return len(seen)",
        "count = 0\ndef f(x):\n global count\n count += 1\n return count",
        "def f(x): f.count = getattr(f, 'count', 0) + 1; return f.count",
        "class Seen: count = 0\ndef f(x): Seen.count += 1; return Seen.count",
    ],
)
def test_a_task_does_not_see_what_another_has_changed(client: Client, text: str) -> None:
    variables: dict[str, Any] = {"__name__": "__main__"}
    exec(text, variables)
    assert client.gather(client.map(variables["f"], range(40))) == [1] * 40
