"""Errors and interrupts in a real Jupyter kernel."""

from __future__ import annotations

from pathlib import Path

import pytest
from jupyter_kernel import jupyter_kernel
from waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.base
def test_a_kernel_goes_on_after_an_error_and_an_interrupt(tmp_path: Path) -> None:
    with jupyter_kernel(tmp_path) as kernel:
        kernel.value_of("""
            import pathlib, time
            from starling import Client

            client = Client(n_workers=1, threads_per_worker=1, dashboard_address=None)

            def share(total, people):
                return total / people

            def hold():
                pathlib.Path("begun").touch()
                while not pathlib.Path("may-end").exists():
                    time.sleep(0.01)
        """)

        failed = kernel.run("client.submit(share, 6, 0).result()")
        assert failed.error == "ZeroDivisionError"
        assert "in share" in failed.traceback
        assert "-> 7     return total / people" in failed.traceback

        interrupted = kernel.start("client.submit(hold).result()")
        until((tmp_path / "begun").exists)
        kernel.interrupt()
        assert kernel.finish(interrupted).error == "KeyboardInterrupt"
        (tmp_path / "may-end").touch()

        assert kernel.value_of("client.submit(share, 6, 2).result()") == "3.0"
        kernel.value_of("client.close()")
