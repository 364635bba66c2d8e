"""Translates the command lines of `dask scheduler` and `dask worker` into those of a node."""

from __future__ import annotations

import argparse
import ipaddress
import os
import re
import subprocess
import warnings
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling import _os
from starling._core import addresses
from starling._core.sizes import parse_bytes
from starling._settings import config, keywords, nodes, table
from starling._settings.options import SCHEDULER_OPTIONS, WORKER_OPTIONS
from starling._settings.support import SupportStatus

NodeOptions = dict[str, Any]
"""Options by name. A list repeats its option, `True` is a flag, and `None` and `False` leave it out."""

WORKER_ENVIRONMENT: Final = "STARLING_WORKER_ENVIRONMENT"
"""The environment variable with variables, as JSON, that replace those with which the launcher was started."""

_REPEATABLE: Final = ("--preload", "--preload-nanny", "--join", "--listen")
_ANY_HOST: Final = "0.0.0.0"


class CommandLine(NamedTuple):
    """A parsed command line. As in Dask, the last of a repeated option wins."""

    dask: dict[str, Any]
    """Dask's options and the launcher's own, by name."""
    node: NodeOptions
    """The options that only a node has."""
    rest: list[str]
    """The scheduler's address, and the arguments of preloads."""

    @classmethod
    def parse(cls, role: str, arguments: Sequence[str], program: str) -> CommandLine:
        """Parses the arguments, and warns of options that have no effect. `program` is asked for a node's options."""
        parser = _parser(role)
        values, rest = parser.parse_known_args(arguments)
        names = set(vars(values))
        if any(argument.startswith("-") for argument in rest):
            for name, has_value in _node_options(program).items():
                if name not in names and name not in ("--help", "--no-dashboard"):
                    action = "append" if name in _REPEATABLE else "store" if has_value else "store_true"
                    parser.add_argument(name, dest=name, action=action, help=argparse.SUPPRESS)
            values, rest = parser.parse_known_args(arguments)
        dask = {name: value for name, value in vars(values).items() if name in names}
        node = {name: value for name, value in vars(values).items() if name not in names and value}
        _warn_of_unsupported(role, dask)
        return cls(dask, node, [argument for argument in rest if argument != "--"])


class _Parser(argparse.ArgumentParser):
    def format_help(self) -> str:
        return super().format_help().replace("usage:", "Usage:", 1)


def _parser(role: str) -> argparse.ArgumentParser:
    parser = _Parser(
        prog=f"starling {role}",
        usage=f"%(prog)s {'[SCHEDULER] ' * (role == 'worker')}[OPTION ...] [PRELOAD_ARGUMENT ...]",
        epilog="The options of a node, such as --secret-file, are accepted too: `starling --help` lists them.",
        allow_abbrev=False,
    )
    for name, (metavar, support) in (WORKER_OPTIONS if role == "worker" else SCHEDULER_OPTIONS).items():
        text = support.text if support.status is SupportStatus.WORKS else f"No effect. {support.text}"
        if metavar is None:
            flag: Any = "store_true" if name == "--version" else argparse.BooleanOptionalAction
            parser.add_argument(name, dest=name, action=flag, help=text)
        else:
            action = "append" if name in _REPEATABLE else "store"
            parser.add_argument(name, dest=name, action=action, metavar=metavar, help=text)
    if role == "worker":
        parser.add_argument("--port", dest="--worker-port", help=argparse.SUPPRESS)
        # A lifetime in seconds, which counts from the start of the process of a batch job's script.
        parser.add_argument("--job-lifetime", dest="--job-lifetime", type=float, help=argparse.SUPPRESS)
        parser.add_argument("--job-pid", dest="--job-pid", type=_job_pid, help=argparse.SUPPRESS)
    parser.add_argument("--python", dest="--python", metavar="PATH", help="The interpreter that has Starling.")
    return parser


def _job_pid(text: str) -> int:
    # A site's class may run the command without a shell, and then this process is the job's.
    return os.getpid() if text == "$$" else int(text)


def _node_options(program: str) -> dict[str, bool]:
    """The options of a node, each with whether it takes a value."""
    text = subprocess.run([program, "--help"], stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout
    return {name: bool(value) for name, value in re.findall(r"(?m)^ {2,6}(?:-\w, )?(--[a-z-]+)( <)?", text)}


def _warn_of_unsupported(role: str, values: Mapping[str, Any]) -> None:
    for name, (_, support) in (WORKER_OPTIONS if role == "worker" else SCHEDULER_OPTIONS).items():
        is_plain = name == "--worker-class" and keywords.is_plain_worker_class(values[name])
        if support.status is SupportStatus.WARNS and values[name] and values[name] != "/" and not is_plain:
            config.warn(name, support)
    for protocol in (values["--protocol"] or "").split(","):
        _check_protocol(protocol.removesuffix("://"))


def _check_protocol(protocol: str) -> None:
    if protocol not in ("", "tcp", "tls"):
        config.warn(f"The protocol {protocol}", table.PROTOCOL)


def scheduler_options(values: Mapping[str, Any], default_port: int) -> NodeOptions:
    """The node's options for those of `dask scheduler`."""
    host, host_port = _split_address(values["--host"] or "")
    ports = [_port(port) for port in (values["--port"] or host_port or str(default_port)).split(",")]
    options: NodeOptions = {name: values[name] or None for name in ("--scheduler-file", "--pid-file")}
    if interface := _interface(values, host):
        options |= {"--interface": interface, "--ports": ports[0]}
    else:
        options["--listen"] = [_listen_address(host, port) for port in ports]
    if values["--dashboard"] is False:
        options["--no-dashboard"] = True
    elif values["--dashboard-address"]:
        host, port = _split_address(values["--dashboard-address"].partition(",")[0])
        options["--dashboard-address"] = addresses.unparse_host_port(
            host and addresses.ip_to_listen_on(host), _port(port or "8787")
        )
    return options


def worker_options(values: Mapping[str, Any], settings: Mapping[str, Any]) -> NodeOptions:
    """The node's options for those of `dask worker`, except for the scheduler's address and the preloads."""
    if values["--listen-address"] and (values["--host"] or values["--worker-port"]):
        raise ValueError("--listen-address has the host and the port: leave out --host and --worker-port")
    host, host_port = _split_address(values["--listen-address"] or values["--host"] or "")
    ports, count = values["--worker-port"] or host_port, values["--nworkers"]
    resources = re.sub(r"\s*=\s*", "=", values["--resources"] or "").replace(",", " ").split()
    return {
        "--interface": _interface(values, host),
        "--listen": [_listen_address(host, 0)] if host else None,
        "--ports": None if ports in ("", "0") else ports,
        "--nworkers": None if count == "1" else count,
        "--threads": None if values["--nthreads"] == "0" or count == "auto" else values["--nthreads"],
        "--memory-limit": _memory_limit(values["--memory-limit"] or "auto"),
        "--resources": ",".join(resources) or None,
        "--death-timeout": _duration(nodes.milliseconds(values["--death-timeout"])),
        **{name: values[name] or None for name in ("--name", "--scheduler-file", "--pid-file")},
        **_lifetime_options(values, settings),
    }


def _lifetime_options(values: Mapping[str, Any], settings: Mapping[str, Any]) -> NodeOptions:
    names = {"duration": "--lifetime", "stagger": "--lifetime-stagger", "restart": "--lifetime-restart"}
    overrides = {f"distributed.worker.lifetime.{key}": values[name] for key, name in names.items()}
    overrides = {key: value for key, value in overrides.items() if value is not None}
    lifetime = nodes.lifetime_of({**settings, **overrides})
    if values["--job-lifetime"] and not values["--lifetime"]:
        remaining = max(1, values["--job-lifetime"] - _os.process_age(values["--job-pid"]))
        if lifetime is None or lifetime["duration_ms"] > remaining * 1000:
            lifetime = nodes.lifetime_of({**overrides, "distributed.worker.lifetime.duration": remaining})
    if lifetime is None:
        return {}
    return {
        "--lifetime": _duration(lifetime["duration_ms"]),
        "--lifetime-stagger": _duration(lifetime["stagger_ms"]),
        "--lifetime-restart": lifetime["restart"],
    }


def format_options(options: NodeOptions) -> list[str]:
    """The arguments of a node with these options."""
    arguments = []
    for name, value in options.items():
        if value is True:
            arguments.append(name)
        elif value is not None and value is not False:
            arguments += [f"{name}={each}" for each in (value if isinstance(value, (list, tuple)) else [value])]
    return arguments


def join_address(address: str) -> str:
    """The value of `--join` for a scheduler's address or a ticket."""
    if addresses.is_ticket(address) or address.startswith("/"):
        return address
    host, port = _split_address(address)
    return addresses.unparse_host_port(host or "127.0.0.1", _port(port or str(addresses.DEFAULT_PORT)))


def loopback_address_for(join: str) -> str | None:
    """Where a worker listens whose scheduler is on loopback. As in Dask, it opens no port to other machines."""
    host = join.rpartition(":")[0].strip("[]").replace("localhost", "127.0.0.1")
    try:
        return _listen_address(host, 0) if ipaddress.ip_address(host).is_loopback else None
    except ValueError:
        return None


def _split_address(address: str) -> tuple[str, str]:
    """The host and the port of an address, either of which may be empty."""
    scheme, _, location = address.rpartition("://")
    _check_protocol("" if scheme in ("http", "https") else scheme)
    location = location.rstrip("/")
    if location.isdigit():
        return "", location
    found = re.fullmatch(r"(\[.*\]|[^:]*):([^:]*)", location)
    host, port = found.groups() if found else (location, "")
    return host.strip("[]"), port


def _port(text: str) -> int:
    if not text.strip().isdecimal() or int(text) >= 2**16:
        raise ValueError(f"{text!r} is not a port: pass a number up to 65535, or 0 for any")
    return int(text)


def _interface(values: Mapping[str, Any], host: str) -> str | None:
    if values["--interface"] and host:
        raise ValueError("both a host and --interface are given: leave out one")
    first, *others = dict.fromkeys(str(values["--interface"] or "").split(","))
    if others:
        warnings.warn(f"a node listens on one interface, {first}: leave out --interface to use all", stacklevel=2)
    return first or None


def _listen_address(host: str, port: int) -> str:
    ip = addresses.ip_to_listen_on(host or _ANY_HOST)
    return f"/ip{6 if ':' in ip else 4}/{ip}/tcp/{port}"


def _memory_limit(limit: str) -> str | None:
    """Translates a size. The node resolves a fraction, since it knows the cgroup's limit."""
    if limit.lower() in ("auto", "none"):
        return None if limit.lower() == "auto" else "0"
    if re.fullmatch(r"[\d.]+(e-\d+)?", limit) and float(limit) <= 1:
        return str(float(limit))
    return str(parse_bytes(limit))


def _duration(milliseconds: int) -> str | None:
    return f"{milliseconds}ms" if milliseconds else None
