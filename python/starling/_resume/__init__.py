"""Resuming a job from a journal. `docs/internals/resume.md` describes the design.

Apart from `hooks.py`, nothing here is imported unless a program asks for a journal.
"""
