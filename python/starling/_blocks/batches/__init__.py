"""Runs neighboring small tasks as one, whichever functions they call."""
