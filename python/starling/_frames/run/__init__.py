"""Runs a plan. `execution` makes one attempt, and `loop` plans again until one succeeds or Python tasks take over."""
