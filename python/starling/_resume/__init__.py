"""Resuming a job from a journal. `docs/internals/resume.md` describes the design.

Nothing here is imported unless a program asks for a journal.
"""
