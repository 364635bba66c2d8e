"""Runs a plan. `loop` plans it again until it is done, or tasks take over."""
