"""Chooses the parts of an expression that run on the engine. It executes nothing."""
