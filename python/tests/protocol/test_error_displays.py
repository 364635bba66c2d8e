"""A task's error in rich. `test_error_format.py` has the other readers, and `client/test_kernel.py` has IPython."""

from __future__ import annotations

import io

from rich.console import Console
from rich.traceback import Traceback
from test_error_format import with_context

from starling import Client


def test_rich_shows_the_lines_and_no_variables(client: Client) -> None:
    error = client.submit(with_context).exception()
    rendered = Traceback.from_exception(type(error), error, error.__traceback__, show_locals=True)
    screen = io.StringIO()
    Console(file=screen, width=120).print(rendered)
    marked = [line for line in screen.getvalue().splitlines() if "\u2771" in line]
    assert ["share(6, 0)" in marked[0], "total / people" in marked[1], "fallback" in marked[2]] == [True] * 3
    assert "During handling" in screen.getvalue()
    assert "locals" not in screen.getvalue()
