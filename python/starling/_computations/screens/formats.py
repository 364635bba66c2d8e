"""Renders the progress bar and its summary lines, as plain text and as HTML.

Terminals need the text, marimo needs the HTML, and a Jupyter kernel sends both, since it does not know its front end.
"""

from __future__ import annotations

import html
from typing import Final

from starling._computations.text import ComputationSummary, Progress

_MARKS: Final = 20
_LINE: Final = (
    '<div class="tex2jax_ignore mathjax_ignore" style="height:1.6em;line-height:1.6em;overflow:hidden;'
    'white-space:nowrap;text-overflow:ellipsis;opacity:.75">{}</div>'
)
"""The height is fixed, since VS Code flickers if it changes. The classes keep a `$` from starting a formula."""
_ADVICE: Final = '<div class="tex2jax_ignore mathjax_ignore">{}</div>'


def plain_bar(progress: Progress) -> str:
    if progress.fraction is None:
        return progress.text
    return f"[{'#' * int(_MARKS * progress.fraction):{_MARKS}}] {progress.text}"


def plain_lines(summary: ComputationSummary | None, advice: str | None) -> list[str]:
    lines = [] if summary is None else [summary.describe()]
    return lines if advice is None else [*lines, advice]


def html_bar(progress: Progress) -> str:
    value = "" if progress.fraction is None else f' value="{progress.fraction:.3f}"'
    return _LINE.format(f"<progress{value}></progress> {html.escape(progress.text, quote=False)}")


def html_lines(summary: ComputationSummary | None, advice: str | None) -> str:
    line = "" if summary is None else _LINE.format(html.escape(summary.describe(), quote=False))
    return line + ("" if advice is None else _ADVICE.format(html.escape(advice, quote=False)))
