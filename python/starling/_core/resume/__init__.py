"""The client's side of a resumable job, except for graphs. `docs/internals/resume.md` describes the design.

Nothing here is imported unless a program asks for a journal.
"""
