"""The implementation of `Client`: its methods by subject, and the helpers that only these use."""
