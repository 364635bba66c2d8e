"""The files of a journal, and the save requests by which a client asks workers to write to it."""
