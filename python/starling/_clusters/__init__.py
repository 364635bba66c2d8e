"""Starts, joins and scales clusters.

`deploy/` has what all kinds of clusters share, and lies below `Client`. `servers/` and `spec/` use a client, and most
programs never load them.
"""
