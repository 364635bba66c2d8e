"""Arrays as JSON: their dtype and shape, and the offset of their data in an out-of-band buffer."""

import numpy as np

from expressions import dtype_of, name_of


class ArrayBuffer:
    """The concatenated data of several arrays. Duplicates are stored once."""

    def __init__(self):
        self.offsets = {}
        self.size = 0

    def add(self, x):
        """Appends an array's data, and returns its JSON description."""
        bytes = np.ascontiguousarray(x).tobytes()
        if bytes not in self.offsets:
            self.offsets[bytes] = self.size
            self.size += len(bytes)
        return {"dtype": name_of(x.dtype), "shape": x.shape, "start": self.offsets[bytes]}

    def bytes(self):
        return b"".join(self.offsets)


def array_of(description, elements):
    """The array with this description."""
    dtype, shape = dtype_of(description["dtype"]), description["shape"]
    count = int(np.prod(shape, dtype=int))
    # An empty array may have no bytes at this offset.
    flat = np.frombuffer(elements, dtype, count, description["start"]) if count else np.empty(0, dtype)
    return flat.reshape(shape)
