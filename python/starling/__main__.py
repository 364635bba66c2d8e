"""`python -m starling script.py`: runs an unmodified Dask program on Starling."""

from __future__ import annotations

import os
import runpy
import sys
import types
from pathlib import Path
from typing import Final

from starling._distributed import as_distributed

_USAGE: Final = """\
usage: python -m starling [--resume DIR [RESUME_OPTION ...]] (SCRIPT | -m MODULE | -c CODE) [ARGUMENT ...]
       python -m starling (scheduler | worker) [OPTION ...]
       python -m starling --describe-journal DIR
       python -m starling --doctor [--verbose]

Runs a program as `python` does. In the program and its tasks, `dask.distributed`, `distributed` and `dask_jobqueue`
are Starling.

--resume DIR saves results in a shared folder or an object store, and skips the tasks that an earlier run has finished.
Exit code 0 empties the journal. --describe-journal lists its contents.
  --resume-limit SIZE  the maximum size of the journal, such as 100GB
  --resume-anyway      keeps the saved results, although packages, modules, variables or the script's name have changed
  --start-over         discards the saved results

scheduler and worker take the options of `dask scheduler` and `dask worker`.

--doctor prints the versions of the packages, and the status of Starling's patches and of the SQL engine."""


def main() -> None:
    """Runs the script, module or code given on the command line."""
    # The doctor examines the real `distributed`.
    if sys.argv[1:2] != ["--doctor"]:
        as_distributed()
    if sys.argv[1:] and sys.argv[1].startswith(("--resume", "--start-over", "--describe-journal")):
        from starling._resume import command

        command.run(_run_program)
    else:
        _run_program()


def _run_program() -> None:
    match sys.argv[1:]:
        case ["-h" | "--help", *_]:
            print(_USAGE)
        case ["--doctor"] | ["--doctor", "--verbose"]:
            from starling import _doctor

            _doctor.main(is_verbose="--verbose" in sys.argv)
        case ["-m", module, *arguments]:
            sys.argv[1:] = arguments
            module = "starling.spec" if module == "distributed.cli.dask_spec" else module
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code, *arguments]:
            sys.argv[:] = ["-c", *arguments]
            _run_as_main(code, None)
        case ["scheduler" | "worker" as command, *_] if not os.path.isfile(command):
            from starling import launch

            launch.run()
        case [script, *_] if not script.startswith("-"):
            del sys.argv[0]
            if not getattr(sys.flags, "safe_path", sys.flags.isolated):
                sys.path[0] = os.path.dirname(os.path.realpath(script))
            _run_as_main(_read_script(script), os.path.abspath(script))
        case _:
            print(_USAGE, file=sys.stderr)
            sys.exit(2)


def _read_script(script: str) -> bytes:
    try:
        return Path(script).read_bytes()
    except OSError as error:
        advice = "pass a Python file; to manage a cluster, use the `starling` command"
        print(f"python -m starling: cannot read {script!r}: {error.strerror}: {advice}", file=sys.stderr)
        sys.exit(2)


def _run_as_main(source: str | bytes, path: str | None) -> None:
    """Runs code as `__main__`. Unlike with `runpy`, the module stays in place for threads and `atexit` handlers."""
    module = sys.modules["__main__"] = types.ModuleType("__main__")
    if path is not None:
        module.__file__ = path
    try:
        exec(compile(source, path or "<string>", "exec", dont_inherit=True), vars(module))
    except Exception as error:
        # The traceback begins with the program's own first frame.
        user_traceback = error.__traceback__ and error.__traceback__.tb_next
        sys.excepthook(type(error), error.with_traceback(user_traceback), user_traceback)
        sys.exit(1)


if __name__ == "__main__":
    main()
