"""Lazy blocks, and the native passes that compute them."""
