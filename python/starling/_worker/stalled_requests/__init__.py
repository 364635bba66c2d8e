"""Repeats a request that has stalled. This costs less than a second copy of its task, and is safe in any task.

`hooks` lists the methods of fsspec and Zarr that only read, `hedging` races a request with its copy, and `limits` finds
the limits that the user has set.
"""
