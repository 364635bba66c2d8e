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
            from IPython.display import clear_output
            from starling import Client, as_completed, wait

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


def outputs(cell: Cell) -> list[str]:
    """What a front end shows in the end, without the empty displays."""
    shown: dict[object, str] = {}
    for position, message in enumerate(cell.messages):
        kind, content = message["msg_type"], message["content"]
        if kind == "clear_output":
            shown.clear()
        elif kind == "stream":
            shown[position] = content["text"].strip()
        elif kind == "display_data" or (kind == "update_display_data" and content["transient"]["display_id"] in shown):
            shown[content["transient"]["display_id"]] = content["data"]["text/plain"]
    return [re.sub(r"^Done in [^|]+\| (\d+ tasks).*", r"\1", text) for text in shown.values() if text]


def has_shown_bar(cell: Cell) -> bool:
    messages = (*cell.contents("display_data"), *cell.contents("update_display_data"))
    return any(re.search(r"<progress value.* of \d+ tasks", message["data"]["text/html"]) for message in messages)


def test_a_bar_returns_after_clear_output(kernel: Kernel) -> None:
    cell = kernel.run("for year in (1999, 2000):\n    clear_output(wait=True)\n    dask.compute(days())")
    assert len(cell.contents("display_data")) == 2
    assert outputs(cell) == ["10 tasks"]


def test_a_bar_appears_below_what_was_printed(kernel: Kernel) -> None:
    cell = kernel.run("for year in (1999, 2000):\n    print(year)\n    dask.compute(days())")
    assert outputs(cell) == ["1999", "10 tasks", "2000", "10 tasks"]


@pytest.mark.parametrize("block", ["client.gather(futures)", "wait(futures)", "for _ in as_completed(futures): pass"])
def test_a_wait_for_submitted_futures_has_a_bar(kernel: Kernel, block: str) -> None:
    cell = kernel.run(f"futures = [client.submit(measure, 0.5, pure=False) for _ in range(8)]\n{block}")
    assert has_shown_bar(cell)
    assert outputs(cell) == ["8 tasks"]


@pytest.mark.parametrize("body", ["print('got')", "clear_output(wait=True); print('got')"])
def test_the_bar_of_a_loop_follows_its_output(kernel: Kernel, body: str) -> None:
    cell = kernel.run(f"for _ in as_completed(client.map(measure, [0.5] * 8, pure=False)): {body}")
    assert has_shown_bar(cell)
    *printed, last = outputs(cell)
    assert (set(" ".join(printed).split()), last) == ({"got"}, "8 tasks")


def test_a_loop_counts_the_futures_that_it_has_dropped(kernel: Kernel) -> None:
    cell = kernel.run("for _ in as_completed([client.submit(measure, 0.5, pure=False) for _ in range(9)]): pass")
    assert outputs(cell) == ["9 tasks"]


def test_a_loop_that_is_left_leaves_no_bar(kernel: Kernel) -> None:
    cell = kernel.run("""
        futures = client.map(measure, [3, 3], pure=False)
        pending = as_completed(futures)
        for _ in pending:
            break
    """)
    # A call that still ran would keep the only slot, and the next test's cell would warn about it.
    kernel.value_of("wait(futures); del futures, pending, _")
    assert cell.contents("display_data")
    assert outputs(cell) == []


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
