"""The stand-in's `distributed.utils_test`, with which libraries test themselves on a cluster."""
