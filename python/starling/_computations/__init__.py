"""Computations: each outermost `compute`, `persist`, `sql` or `map`, with its line, its counts and its outcome.

```text
 entry_points -> live <- monitor <- the companion's tallies (counts)
                  |        `-> publishing -> the dashboard
                  |-> log -> records, for `client.computations()`
                  `-> bar -> text -> screens
```

Other packages use `entry_points`, `explicit_progress`, `iteration_bar` and `records`.
See `docs/internals/computations.md`.
"""
