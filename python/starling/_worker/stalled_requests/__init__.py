"""Repeats a request that has stalled. This costs less than a second copy of its task, and is safe in any task.

`hooks` lists the methods of fsspec and Zarr that only read, and `hedging` races a request with its copy.
"""
