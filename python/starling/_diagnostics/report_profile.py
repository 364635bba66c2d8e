"""Adds the flame graph of the Python tasks to a performance report, which `crates/page` has written."""

from __future__ import annotations

import itertools
from typing import Final

from starling._core.session import Session
from starling._diagnostics import profiles
from starling.errors import StarlingError

_SECTION: Final = """<style>
#profile {{ max-width: 82rem; margin: -3rem auto 0; padding: 0 1rem 3rem; }}
body:has(nav [aria-current]:not([href="#/"])) #profile {{ display: none; }}
</style>
<section id="profile" aria-label="Profile"><div class="card">
<h2>Profile of the Python tasks<small>the last 20,000 samples of each process that was still running</small></h2>
{graph}
</div></section>
"""
"""A card at the end of the report's first page."""


def add(session: Session, path: str, start: float, stop: float) -> None:
    """Adds the profile between two Unix times to the report in this file, unless it has no samples."""
    try:
        rows = profiles.profiles(session, session.rpc("workers"), None, start, stop)
    except StarlingError:
        # A viewer has no access to the processes, but still gets the rest of the report.
        return
    tree = profiles.tree_of(itertools.chain.from_iterable(rows.values()))
    if tree["count"] == 0:
        return
    section = _SECTION.format(graph=profiles.FlameGraph(tree, shows_source=False)._repr_html_())
    with open(path, "r+b") as report:
        page, body_end, rest = report.read().rpartition(b"</body>")
        report.seek(len(page))
        report.write(section.encode(errors="replace") + body_end + rest)
