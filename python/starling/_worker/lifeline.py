"""Kills a worker process when its node dies, even if a task never releases the GIL.

The node's side is `KeepAlivePipe` in `crates/pyhost/src/process.rs`.
"""

from __future__ import annotations

from starling import _os


def hold(pipe: int) -> None:
    """Ties this process and its children to the node's end of the pipe."""
    _os.kill_group_on_close(pipe)
