"""Serves the requests of `live.rs`: computes expressions, and reads and writes files.

Requests and responses are a line of JSON, followed by the raw data of their arrays.
"""

import json
import os
import sys
import warnings

import numpy as np

from expressions import evaluate
from messages import ArrayBuffer, array_of
from tolerances import tolerance_for


def load(path):
    if path.endswith(".npy"):
        return np.load(path)
    import zarr

    return np.asarray(zarr.open_array(path, mode="r")[...])


def save(x, path, layout):
    """Writes an array. `layout` selects the memory order or, for Zarr, the version and codecs."""
    if path.endswith(".npy"):
        np.save(path, np.asarray(x, order="F" if layout == "columns" else "C"))
        return
    import numcodecs
    import zarr

    version, layout = layout.split("-")
    reversed_axes = list(range(x.ndim))[::-1]
    chunks = [max(len // 2, 1) for len in x.shape]
    layout_options = {
        "plain": {},
        "uncompressed": {"compressors": None},
        "gzip": {"compressors": numcodecs.GZip(1) if version == "2" else zarr.codecs.GzipCodec(level=1)},
        "blosc": {"compressors": numcodecs.Blosc() if version == "2" else zarr.codecs.BloscCodec()},
        "columns": {"order": "F"} if version == "2" else {"filters": [zarr.codecs.TransposeCodec(order=reversed_axes)]},
        "sharded": {"shards": [2 * len for len in chunks]},
    }[layout]
    zarr.create_array(path, shape=x.shape, dtype=x.dtype, chunks=chunks, zarr_format=int(version), **layout_options)[
        ...
    ] = x


def handle_request(request, elements):
    """Returns the response to a request, and the data of its arrays."""
    (name, request), array_buffer = next(iter(request.items())), ArrayBuffer()
    if name == "load":
        return {"array": array_buffer.add(load(request["path"]))}, array_buffer
    if name == "save":
        save(array_of(request["array"], elements), request["path"], request["layout"])
        return {}, array_buffer
    inputs = [array_of(x, elements) for x in request["inputs"]]
    result = evaluate(request["expression"], inputs)
    tolerance = tolerance_for(request["expression"], inputs, result)
    if tolerance and "within" in tolerance:
        tolerance = {"within": array_buffer.add(tolerance["within"])}
    return {"array": array_buffer.add(result), "near": tolerance}, array_buffer


def main():
    warnings.simplefilter("ignore")
    # Redirect stdout to stderr, so that library output cannot corrupt the responses.
    responses = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    while line := sys.stdin.buffer.readline():
        request = json.loads(line)
        elements = sys.stdin.buffer.read(request.pop("nbytes"))
        try:
            response, array_buffer = handle_request(request, elements)
        except Exception as error:
            response, array_buffer = {"error": f"{type(error).__name__}: {error}"}, ArrayBuffer()
        responses.write(json.dumps(response | {"nbytes": array_buffer.size}).encode() + b"\n" + array_buffer.bytes())
        responses.flush()


if __name__ == "__main__":
    main()
