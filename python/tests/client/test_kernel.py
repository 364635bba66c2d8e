"""Errors and interrupts in a real Jupyter kernel."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from jupyter_kernel import jupyter_kernel
from waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.base
def test_a_kernel_goes_on_after_an_error_and_an_interrupt(tmp_path: Path) -> None:
    with jupyter_kernel(tmp_path) as kernel:
        kernel.value_of("""
            import dask, pathlib, time
            from starling import Client

            client = Client(n_workers=1, threads_per_worker=1, dashboard_address=None)

            def share(total, people):
                return total / people

            def export(day):
                with open(f"{day}.txt", "w", buffering=1) as file:
                    print("first line", file=file)
                    while not pathlib.Path("may-end").exists():
                        time.sleep(0.01)
                    print("last line", file=file)
        """)

        failed = kernel.run("client.submit(share, 6, 0).result()")
        assert failed.error == "ZeroDivisionError"
        assert "in share" in failed.traceback
        assert "-> 7     return total / people" in failed.traceback

        interrupted = kernel.start("dask.compute([dask.delayed(export)(day) for day in range(10)])")
        until(lambda: list(tmp_path.glob("*.txt")))
        kernel.interrupt()
        assert kernel.finish(interrupted).error == "KeyboardInterrupt"
        # A cancelled call would be killed within this time.
        time.sleep(1)
        (tmp_path / "may-end").touch()

        # Any export that was still wanted would run before this task.
        assert kernel.value_of("client.submit(share, 6, 2, priority=-1).result()") == "3.0"
        assert [path.read_text() for path in tmp_path.glob("*.txt")] == ["first line\nlast line\n"]
        kernel.value_of("client.close()")
