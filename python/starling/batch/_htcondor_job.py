"""The job of HTCondor, whose submit description names a command instead of being a script."""

from __future__ import annotations

import itertools
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from starling._core.sizes import parse_bytes
from starling.batch import _shell, _systems
from starling.batch._job import LAUNCHER, Job, JobIdError, join_directives

_LOCATION_OPTIONS: Final = {"-name": "-name", "-n": "-name", "-remote": "-name", "-r": "-name", "-pool": "-pool"}
"""The options of `condor_submit` that choose a queue, and their counterparts for `condor_q` and `condor_rm`."""


class HTCondorJob(Job):
    """A job of :class:`HTCondorCluster`. A subclass changes its directives in `job_header_dict`."""

    submit_command = "condor_submit"
    cancel_command = "condor_rm"
    config_name = "htcondor"
    job_id_regexp = r"(?P<job_id>\d+\.\d+)"
    executable = "/bin/sh"

    _script_template = (
        '%(shebang)s\n\n%(job_header)s\n\nArguments = "%(quoted_arguments)s"\nExecutable = %(executable)s\n\nQueue\n'
    )
    _system = _systems.HTCondor()
    _transfers_files = True

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        disk: str | int | None = None,
        config_name: str | None = None,
        submit_command_extra: Sequence[str] | None = None,
        cancel_command_extra: Sequence[str] | None = None,
        **base_class_kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **base_class_kwargs)
        settings = self._job_settings
        if (disk := settings.get("disk", disk)) is None:
            raise ValueError("the disk space of a job is missing: pass it as in disk='10 GB'")
        if self.job_extra_directives and not isinstance(self.job_extra_directives, Mapping):
            raise TypeError("job_extra_directives is a list: for HTCondor pass a dict, such as {'request_gpus': 1}")
        self.worker_disk: int = parse_bytes(disk) if isinstance(disk, str) else int(disk)
        self._command_template = "; ".join([*filter(None, self._job_script_prologue), self._command_template])
        directives = {key: value for key, value in self._directives().items() if key not in self.job_directives_skip}
        self.job_header_dict: dict[str, Any] = directives | dict(self.job_extra_directives)
        self.submit_command = _extend(
            self.submit_command, settings.get_list("submit_command_extra", submit_command_extra)
        )
        self.cancel_command = _extend(
            self.cancel_command, settings.get_list("cancel_command_extra", cancel_command_extra)
        )

    def _directives(self) -> dict[str, Any]:
        # Sites' policies and users' expressions refer to these attributes, so they have dask-jobqueue's names.
        directives = {
            "MY.DaskWorkerName": '"htcondor--$F(MY.JobId)--"',
            "batch_name": self.name,
            "RequestCpus": "MY.DaskWorkerCores",
            "RequestMemory": f"floor(MY.DaskWorkerMemory / {2**20})",
            "RequestDisk": f"floor(MY.DaskWorkerDisk / {2**10})",
            "MY.JobId": '"$(ClusterId).$(ProcId)"',
            "MY.DaskWorkerCores": self.worker_cores,
            "MY.DaskWorkerMemory": self.worker_memory,
            "MY.DaskWorkerDisk": self.worker_disk,
        }
        if self.log_directory:
            stem = "$(LogDirectory)/worker-"
            directives["LogDirectory"] = self.log_directory
            directives |= {"Output": f"{stem}$F(MY.JobId).out", "Error": f"{stem}$F(MY.JobId).err"}
            # A removed job sends no files back, so its output is streamed.
            directives |= {"Log": f"{stem}$(ClusterId).log", "Stream_Output": True, "Stream_Error": True}
        return directives

    def job_script(self) -> str:
        """Returns the submit description."""
        if re.search(r"[\r\n]", command := _shell.with_exec(self._command_template, LAUNCHER, "")):
            raise ValueError("HTCondor takes no line break in a command: use one item of job_script_prologue for each")
        return self._script_template % {
            "shebang": self.shebang,
            "job_header": self._header_text(),
            "quoted_arguments": quote_arguments(["-c", command]),
            "executable": self.executable,
        }

    def _header_text(self) -> str:
        return join_directives([f"{key} = {value}" for key, value in self.job_header_dict.items()])

    def _complete_script(self) -> None:
        super()._complete_script()
        # Where HTCondor does not transfer files, the job reads them from the shared file system.
        if str(self.job_header_dict.get(self._key("should_transfer_files"))).strip().upper() not in ("NO", "FALSE"):
            files = [path for path in (self._job_context.secret_file, self._job_context.environment_file) if path]
            for key in map(self._key, ("transfer_input_files", "encrypt_input_files") if files else ()):
                listed = str(self.job_header_dict.get(key) or "").strip().strip('"')
                self.job_header_dict[key] = ", ".join(filter(None, [listed, *files]))
        self.job_header = self._header_text()

    def _key(self, command: str) -> str:
        """The spelling of a submit command that takes effect: HTCondor ignores case, and the last one counts."""
        spellings = (command, command.replace("_", ""))
        return next((key for key in reversed(self.job_header_dict) if key.lower() in spellings), command)

    def _job_id_from_submit_output(self, out: str) -> str:
        if found := re.search(r"submitted to cluster (\d+)", out):
            return f"{found[1]}.0"
        # This is the output of `-terse`.
        if self._overrides("job_id_regexp") or re.search(r"^\d+\.\d+ - \d+\.\d+$", out, re.MULTILINE):
            return super()._job_id_from_submit_output(out)
        raise JobIdError(f"could not parse job id: no cluster is named in the output {out!r}")

    def _locate(self, output: str) -> None:
        pairs = itertools.pairwise(shlex.split(self.submit_command))
        location = {_LOCATION_OPTIONS[option]: value for option, value in pairs if option in _LOCATION_OPTIONS}
        self._list_options = list(itertools.chain.from_iterable(location.items()))
        if self.cancel_command == "condor_rm":
            self.cancel_command = _extend(self.cancel_command, self._list_options)


def quote_arguments(args: str | Iterable[str]) -> str:
    """Quotes words for a submit description's `Arguments`, without the double quotes around them all."""
    return " ".join(map(_quote, [args] if isinstance(args, str) else args))


def quote_environment(env: Mapping[str, object]) -> str:
    """Quotes variables for a submit description's `Environment`, without the double quotes around them all."""
    if not isinstance(env, Mapping):
        raise TypeError(f"the environment is a {type(env).__name__}: pass a dict")
    return " ".join(f"{name}={_quote(str(value))}" for name, value in env.items())


def _quote(word: str) -> str:
    escaped = re.sub("['\"]", r"\g<0>\g<0>", word)
    return f"'{escaped}'" if re.search(r"[\s']", word) else escaped


def _extend(command: str, words: Sequence[object]) -> str:
    return " ".join([command, *(shlex.quote(str(word)) for word in words)])
