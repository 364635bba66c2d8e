"""The sampling profiler for task threads."""

from __future__ import annotations

import threading
from collections.abc import Callable

from starling._worker import profiler


def sampled(function: Callable[[threading.Event], None]) -> profiler.Stacks:
    """Samples a thread that runs the function, until there is something."""
    is_over = threading.Event()
    thread = threading.Thread(target=function, args=(is_over,))
    thread.start()
    try:
        assert thread.ident is not None
        return profiler.sample({thread.ident: function}, 0.05)
    finally:
        is_over.set()
        thread.join()


def turn_the_crank(is_over: threading.Event) -> None:
    while not is_over.is_set():
        pass


def go_down(is_over: threading.Event, levels: int = 200) -> None:
    if levels:
        go_down(is_over, levels - 1)
    else:
        is_over.wait()


def test_samples_have_the_name_of_the_called_function() -> None:
    assert {function for function, _ in sampled(turn_the_crank)} == {"turn_the_crank"}


def test_a_frame_has_the_function_file_and_line() -> None:
    frames = {frame for _, names in sampled(turn_the_crank) for frame in names}
    line = turn_the_crank.__code__.co_firstlineno + 1
    assert f"turn_the_crank (test_profile.py:{line})" in frames


def test_a_deep_stack_keeps_its_innermost_frames() -> None:
    # The first sample may come before the thread is down.
    deepest = max((names for _, names in sampled(go_down)), key=len)
    assert len(deepest) == 64
