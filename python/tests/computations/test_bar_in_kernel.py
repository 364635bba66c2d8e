"""The automatic bar in a real Jupyter kernel."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
from jupyter_kernel import Cell, Kernel, jupyter_kernel

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def kernel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kernel]:
    with jupyter_kernel(tmp_path_factory.mktemp("kernel")) as kernel:
        kernel.value_of("""
            import time
            import dask
            from starling import Client

            client = Client(n_workers=1, threads_per_worker=1, dashboard_address=None)

            def measure(seconds):
                time.sleep(seconds)

            def days(name="measure"):
                return [dask.delayed(measure)(0.3, dask_key_name=f"{name}-{day}") for day in range(10)]

            client.submit(abs, -1).result()
        """)
        yield kernel
        kernel.value_of("client.close()")


def displays(cell: Cell) -> list[dict[str, str]]:
    """All states of the cell's only display."""
    (first,) = cell.contents("display_data")
    updates = cell.contents("update_display_data")
    assert all(update["transient"] == first["transient"] for update in updates)
    return [message["data"] for message in (first, *updates)]


def test_a_cell_has_one_display_that_ends_as_a_line(kernel: Kernel) -> None:
    cell = kernel.run("dask.compute(days())\ndask.compute(days('<i>'))\nclient.computations()[-1].name")
    *bars, line = displays(cell)
    assert re.search(r"<progress value=\S+></progress> \d+ of 10 tasks .*\| measure", bars[0]["text/html"])
    assert re.fullmatch(r"Done in [\d.]+ s \| 2 computations \| 20 tasks \| .*measure [\d.]+ s.*", line["text/plain"])
    assert all(data.keys() == {"text/html", "text/plain"} and "<i>" not in data["text/html"] for data in displays(cell))
    assert "<progress" not in line["text/html"]
    assert len(json.dumps(line)) < 1024
    assert cell.printed == ""
    assert re.fullmatch(r"'In\[\d+\]:2'", cell.value)


def test_the_next_cell_has_a_display_of_its_own(kernel: Kernel) -> None:
    for _ in range(2):
        assert "| 10 tasks | measure" in displays(kernel.run("dask.compute(days())"))[-1]["text/plain"]


def test_the_setting_silences_a_cell(kernel: Kernel) -> None:
    cell = kernel.run("with dask.config.set({'starling.progress': False}):\n    dask.compute(days())")
    assert (cell.error, cell.contents("display_data"), cell.printed) == (None, [], "")


def test_a_timed_computation_is_named_after_its_cell(kernel: Kernel) -> None:
    kernel.value_of("number = 1\n%time dask.delayed(abs)(number).compute()")
    assert re.fullmatch(r"'In\[\d+\]:2'", kernel.value_of("client.computations()[-1].name") or "")
