"""The linter refuses `suppress(Exception)` without a reason."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

LINTER = Path(__file__).with_name("lint_suppress.py")


def lint(folder, source):
    (folder / "module.py").write_text(f"import contextlib\n{source}\n")
    return subprocess.run([sys.executable, LINTER, folder], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "source",
    [
        "with contextlib.suppress(Exception):\n    pass",
        "with suppress(OSError, BaseException):\n    pass",
        "with (\n    lock,\n    contextlib.suppress(Exception),\n):\n    pass",
        "stack.enter_context(contextlib.suppress(Exception))",
    ],
)
def test_a_block_without_a_reason_is_refused(tmp_path, source):
    refused = lint(tmp_path, source)
    assert refused.returncode == 1
    assert refused.stdout.startswith(f"{tmp_path / 'module.py'}:2: suppress(Exception) has no reason")
    assert lint(tmp_path, f"# Nothing may replace the user's exception.\n{source}").returncode == 0


def test_named_errors_need_no_reason(tmp_path):
    assert lint(tmp_path, "with contextlib.suppress(OSError):\n    raise Exception").returncode == 0
