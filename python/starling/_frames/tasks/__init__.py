"""What Python tasks do for the engine: they inspect and read files, and compute steps that have no SQL."""
