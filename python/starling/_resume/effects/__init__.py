"""Tracks what the tasks of earlier runs did to local files, and rolls it back when a task has to run again.

A resumed job skips some tasks and repeats others. Skipping a task is right only if its output files are still there.
Repeating a task that has appended rows is right only if those rows are removed first. The modules here use these terms:

- An *execution* is one attempt to run a task, and an *effect* is what it did to one path.
- An effect is *cumulative* if doing it twice gives a different file than doing it once, as for an append.
- A *stamp* is a file fingerprint, such as the size, modification time and hash, from `observing/stamps.py`.
- A *span* is the bytes of one append.

`history.py` and `appends.py` find out which effects a file still has, and `job_effects.py` decides whether a task can
be skipped. `policy.py` decides when to roll back, `rollback.py` plans how, and `actions.py` changes the files. See
`docs/internals/resume.md`.
"""
