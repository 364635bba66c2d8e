"""Arrays in JSON: their type and shape, and the place of their elements among bytes that lie apart."""

import numpy as np

from expressions import dtype_of, name_of


class Elements:
    """The elements of several arrays, one behind the other. Equal ones are there only once."""

    def __init__(self):
        self.places = {}
        self.size = 0

    def add(self, x):
        """The description of an array, whose elements are added."""
        bytes = np.ascontiguousarray(x).tobytes()
        if bytes not in self.places:
            self.places[bytes] = self.size
            self.size += len(bytes)
        return {"dtype": name_of(x.dtype), "shape": x.shape, "start": self.places[bytes]}

    def bytes(self):
        return b"".join(self.places)


def array_of(description, elements):
    """The array with this description."""
    dtype, shape = dtype_of(description["dtype"]), description["shape"]
    count = int(np.prod(shape, dtype=int))
    # Without elements, there may be no bytes at this place.
    flat = np.frombuffer(elements, dtype, count, description["start"]) if count else np.empty(0, dtype)
    return flat.reshape(shape)
