"""Clusters of specifications. `python -m starling.spec` runs the servers of one, as `dask spec` does."""

from __future__ import annotations

import argparse
import asyncio
import json
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from starling._clusters.spec.cluster import SpecCluster, close_clusters
from starling._clusters.spec.local import SubprocessCluster
from starling._clusters.spec.process import ProcessInterface
from starling._clusters.spec.specs import init_spec, run_spec
from starling._distributed import as_distributed

__all__ = ["ProcessInterface", "SpecCluster", "SubprocessCluster", "close_clusters", "init_spec", "main", "run_spec"]


def main(arguments: Sequence[str] | None = None) -> None:
    """Runs the servers of a specification until they have finished, or until SIGINT or SIGTERM."""
    parser = argparse.ArgumentParser(prog="python -m starling.spec", description=main.__doc__)
    parser.add_argument("args", nargs="*", help="the first arguments of each class, such as the scheduler's address")
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--spec", help='JSON such as {"cls": "distributed.Nanny", "opts": {}}, or several by name')
    source.add_argument("--spec-file", type=Path, help="a YAML file with the specification")
    options = parser.parse_args(arguments)
    as_distributed()
    try:
        spec = json.loads(options.spec) if options.spec_file is None else _read_yaml(options.spec_file)
    except (OSError, ValueError) as error:
        parser.error(f"the specification cannot be read: {error}")
    spec = {0: spec} if isinstance(spec, dict) and "cls" in spec else spec
    if not isinstance(spec, dict) or not all(isinstance(entry, dict) and "cls" in entry for entry in spec.values()):
        parser.error("the specification names no class: add one under the key cls")
    asyncio.run(_serve(spec, options.args))


def _read_yaml(path: Path) -> Any:
    import yaml

    try:
        return yaml.safe_load(path.read_text())
    except yaml.YAMLError as error:
        raise ValueError(error) from error


async def _serve(spec: dict[Any, Any], args: Sequence[str]) -> None:
    servers = init_spec(spec, *args).values()

    async def run() -> None:
        await asyncio.gather(*servers)
        await asyncio.gather(*(server.finished() for server in servers))

    running = asyncio.ensure_future(run())
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, running.cancel)
    await asyncio.wait([running])
    await asyncio.gather(*(server.close() for server in servers))
    if not running.cancelled():
        running.result()


if __name__ == "__main__":
    main()
