"""Shuffles of data frames by tasks, in a single pass. `docs/internals/exchange.md` describes them."""
