"""The implementation of `Client`: its methods grouped by topic, and their helpers."""
