"""Shuffles of data frames by tasks, in a single pass. `docs/internals/exchange.md` describes them.

In the client, `tasks` builds a shuffle, and `planning` adapts it to its data with the help of `regions` and `skew`. On
workers, `pieces` writes and reads the rows, and `summaries` makes the plan that the reads share.
"""
