"""The journal of a resumable job: its files, and the tickets by which a client asks workers to write to it.

`docs/internals/resume.md` describes the format.
"""
