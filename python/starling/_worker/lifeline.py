"""Ends a slot with its node, even if a task never lets go of the GIL.

The node's side is `Lifeline` in `crates/pyhost/src/process.rs`.
"""

from __future__ import annotations

from typing import Final

from starling import _os

hold: Final = _os.kill_group_on_close
