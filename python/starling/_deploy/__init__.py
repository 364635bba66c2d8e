"""Starts, joins and scales clusters."""
