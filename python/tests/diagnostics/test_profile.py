"""The sampling profiler for task threads."""

from __future__ import annotations

import threading
from collections.abc import Callable

from starling._worker import profiler


def profile_of(function: Callable[[threading.Event], None]) -> profiler.Stacks:
    """Runs the function on a thread, and returns a short profile of it."""
    is_over = threading.Event()
    thread = threading.Thread(target=function, args=(is_over,))
    thread.start()
    try:
        assert thread.ident is not None
        return profiler.sample({thread.ident: function}, 0.05)
    finally:
        is_over.set()
        thread.join()


def busy_loop(is_over: threading.Event) -> None:
    while not is_over.is_set():
        pass


def recurse(is_over: threading.Event, levels: int = 200) -> None:
    if levels:
        recurse(is_over, levels - 1)
    else:
        is_over.wait()


def test_samples_have_the_name_of_the_called_function() -> None:
    assert {function for function, _ in profile_of(busy_loop)} == {"busy_loop"}


def test_a_frame_has_the_function_file_and_line() -> None:
    frames = {frame for _, names in profile_of(busy_loop) for frame in names}
    line = busy_loop.__code__.co_firstlineno + 1
    assert f"busy_loop (test_profile.py:{line})" in frames


def test_a_deep_stack_keeps_its_innermost_frames() -> None:
    # The first sample may be taken before the recursion is complete.
    deepest = max((names for _, names in profile_of(recurse)), key=len)
    assert len(deepest) == 64
