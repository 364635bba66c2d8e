"""Answers the requests of `live.rs`: computes expressions, and reads and writes files.

A request is a line of JSON, and behind it the elements of its arrays. So is the answer.
"""

import json
import os
import sys
import warnings

import numpy as np

from expressions import evaluate
from messages import Elements, array_of
from nearness import nearness


def load(path):
    if path.endswith(".npy"):
        return np.load(path)
    import zarr

    return np.asarray(zarr.open_array(path, mode="r")[...])


def save(x, path, layout):
    """Writes an array. The layout says what is unusual about it."""
    if path.endswith(".npy"):
        np.save(path, np.asarray(x, order="F" if layout == "columns" else "C"))
        return
    import numcodecs
    import zarr

    version, layout = layout.split("-")
    turned = list(range(x.ndim))[::-1]
    chunks = [max(len // 2, 1) for len in x.shape]
    further = {
        "plain": {},
        "uncompressed": {"compressors": None},
        "gzip": {"compressors": numcodecs.GZip(1) if version == "2" else zarr.codecs.GzipCodec(level=1)},
        "blosc": {"compressors": numcodecs.Blosc() if version == "2" else zarr.codecs.BloscCodec()},
        "columns": {"order": "F"} if version == "2" else {"filters": [zarr.codecs.TransposeCodec(order=turned)]},
        "sharded": {"shards": [2 * len for len in chunks]},
    }[layout]
    zarr.create_array(path, shape=x.shape, dtype=x.dtype, chunks=chunks, zarr_format=int(version), **further)[...] = x


def answer(request, elements):
    """The answer to a request, and the elements of its arrays."""
    (name, request), packed = next(iter(request.items())), Elements()
    if name == "load":
        return {"array": packed.add(load(request["path"]))}, packed
    if name == "save":
        save(array_of(request["array"], elements), request["path"], request["layout"])
        return {}, packed
    inputs = [array_of(x, elements) for x in request["inputs"]]
    result = evaluate(request["expression"], inputs)
    near = nearness(request["expression"], inputs, result)
    if near and "within" in near:
        near = {"within": packed.add(near["within"])}
    return {"array": packed.add(result), "near": near}, packed


def main():
    warnings.simplefilter("ignore")
    # What libraries print is not an answer.
    answers = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    while line := sys.stdin.buffer.readline():
        request = json.loads(line)
        elements = sys.stdin.buffer.read(request.pop("nbytes"))
        try:
            text, packed = answer(request, elements)
        except Exception as error:
            text, packed = {"error": f"{type(error).__name__}: {error}"}, Elements()
        answers.write(json.dumps(text | {"nbytes": packed.size}).encode() + b"\n" + packed.bytes())
        answers.flush()


if __name__ == "__main__":
    main()
