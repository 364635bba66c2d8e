"""The files of a journal, and the tickets by which a client asks workers to write to it."""
