"""Finds what imports have left in a process that its forks would share, or lose."""

from __future__ import annotations

import contextlib
import gc
import os
import pickle
import random
import sys
import types
from collections.abc import Collection
from pathlib import Path
from typing import Final

from starling._dask_compat import import_hooks, private_members

_FORK_SAFE_THREAD: Final = "jemalloc_bg_thd"
"""PyArrow's allocator starts it, and handles forks."""
_STATELESS_FILES: Final = ("/dev/null", "/dev/random", "/dev/urandom")
_NATIVE_GENERATORS: Final = ("torch",)
"""The packages that, when imported, seed a random generator that is not a Python object."""


class ForkHazards:
    """Is created before the imports."""

    def __init__(self) -> None:
        self._files = _open_files()
        self._mappings = _shared_mappings()
        # Among them are the global generators of Python and NumPy, which each child seeds anew.
        self._generators = _generators()
        self._python_state = random.getstate()
        self._numpy_state: bytes | None = None
        import_hooks.after_import("numpy.random", self._note_numpy)

    def _note_numpy(self, module: types.ModuleType) -> None:
        self._numpy_state = _numpy_state()
        shared = module.get_bit_generator()
        self._generators += [shared, *gc.get_referents(shared)]

    def find(self, own_descriptors: Collection[int]) -> str | None:
        """What the imports have done that rules out a fork, if anything. They have not opened `own_descriptors`."""
        threads = [(task / "comm").read_text().strip() for task in Path("/proc/self/task").iterdir()]
        if len(threads) - threads.count(_FORK_SAFE_THREAD) > 1:
            return "started a thread, which a forked process would lack"
        if random.getstate() != self._python_state or _numpy_state() != self._numpy_state:
            return "seeded or used a global random generator, which each process must do for itself"
        for package in _NATIVE_GENERATORS:
            if package in sys.modules:
                return f"seeded the random generator of {package}, which would give all processes the same numbers"
        if self._find_shared_object(own_descriptors) is None:
            return None
        # It may be garbage. A collection takes too long to run without a reason.
        gc.unfreeze()
        gc.collect()
        return self._find_shared_object(own_descriptors)

    def _find_shared_object(self, own_descriptors: Collection[int]) -> str | None:
        for descriptor, name in _open_files().items():
            if int(descriptor) in own_descriptors:
                continue
            if self._files.get(descriptor) != name and name not in _STATELESS_FILES:
                return f"left {name!r} open, which all processes would share"
        if _shared_mappings() - self._mappings:
            return "mapped shared memory, which all processes would write to"
        known = set(map(id, self._generators))
        for generator in _generators():
            if id(generator) not in known:
                name = type(generator).__name__
                return f"created a random generator ({name}), which would give all processes the same numbers"
        return None


def reseed_global_generators() -> None:
    """For a forked process. Python does that for its own generator."""
    if (module := sys.modules.get("numpy.random")) is not None:
        module.seed()
    if (of_sparse := private_members.bit_generator_of_sparse()) is not None:
        of_sparse.state = type(of_sparse)().state


def _open_files() -> dict[str, str]:
    files = {}
    for descriptor in os.listdir("/proc/self/fd"):
        # That of the listing itself is closed by now.
        with contextlib.suppress(FileNotFoundError):
            files[descriptor] = os.readlink(f"/proc/self/fd/{descriptor}")
    return files


def _shared_mappings() -> set[bytes]:
    return {line for line in Path("/proc/self/maps").read_bytes().splitlines() if b" rw-s " in line}


def _numpy_state() -> bytes | None:
    module = sys.modules.get("numpy.random")
    return None if module is None else pickle.dumps(module.get_state(legacy=False))


def _generators() -> list[object]:
    """Whether a generator was given a seed cannot be told, so all count."""
    bases: tuple[type, ...] = (random.Random,)
    module = sys.modules.get("numpy.random")
    if module is not None:
        bases += (module.BitGenerator, module.SeedSequence)
    # Frozen objects are not listed.
    gc.unfreeze()
    name_sequence = private_members.temporary_names_class()
    bases += (name_sequence,)
    # `isinstance` would run the code of lazy proxies.
    found = [value for value in gc.get_objects() if issubclass(type(value), bases)]
    # The generators of temporary names renew themselves after a fork, and `SystemRandom` has no state.
    renewed = [value.rng for value in found if type(value) is name_sequence]
    if (of_sparse := private_members.bit_generator_of_sparse()) is not None:
        renewed += [of_sparse, of_sparse.seed_seq]
    harmless = (name_sequence, random.SystemRandom)
    return [value for value in found if type(value) not in harmless and value not in renewed]
