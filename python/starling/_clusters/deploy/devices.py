"""The option `devices` of clusters."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

Devices: TypeAlias = str | Iterable[int | str] | None


def device_arguments(devices: Devices, has_processes: bool = True) -> list[str]:
    """The node's arguments for these devices. The node validates them."""
    if devices is None:
        return []
    if not isinstance(devices, Iterable):
        raise TypeError(f"devices is {devices!r}: pass 'auto', or a list of indices or UUIDs, such as [0, 1]")
    text = devices if isinstance(devices, str) else ",".join(map(str, devices))
    if text and not has_processes:
        raise ValueError("threads share their devices: leave out processes=False, or declare resources={'GPU': n}")
    return [f"--devices={text}"] if text else []
