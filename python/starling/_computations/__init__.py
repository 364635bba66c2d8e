"""Tracks computations, for the progress bar, `Client.computations` and the dashboard.

A *computation* is one outermost call of `compute`, `persist`, `sql` or `map`. The scheduler knows only tasks, but users
think in these calls. So this package records the source line, the task counts and the outcome of each call.

The tasks are counted by the client's sidecar process, which the code calls the *companion*. It keeps one *tally*, a set
of counters, for each computation.

```text
 entry_points -> live <- monitor <- the sidecar's tallies (counts)
                  |        `-> publishing -> the dashboard
                  |-> log -> records, for `client.computations()`
                  `-> bar -> text -> screens
```

Other packages use `entry_points`, `explicit_progress`, `iteration_bar` and `records`. See
`docs/internals/computations.md`.
"""
