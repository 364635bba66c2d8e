"""Tells the user what runs on the engine, and why the rest does not."""
