"""The names in pickles that clusters have stored, or that a client or worker of another release sends."""

from __future__ import annotations

import pickle
import pkgutil
import subprocess
import sys
import zlib
from pathlib import Path
from typing import Any, cast

import pytest

from starling import Client
from starling._protocol import function_pickles, serialization
from starling._resume.fingerprints.rules import OBJECT_RULES

SENT = {
    "_calls": ("_input", "_input_list"),
    "_datasets": ("_future",),
    "_distributed": ("as_distributed",),
    "_exceptions": ("_assemble",),
    "_notebook": ("performance_report", "progress"),
    "_pickles": ("_code",),
    "_protocol.partitions": ("load_table",),
    "_settings": ("_Scheduler",),
    "_slot": ("Worker", "get_worker"),
    "_tasks": ("fire_and_forget", "rejoin", "secede", "worker_client"),
    "_versions": ("here",),
    "_wire": ("ProtocolError",),
    "client": ("Client", "_argument", "_with_worker", "default_client", "get_client"),
    "dask": ("_run", "_split", "_take"),
    "errors": ("ClusterLost", "FutureCancelledError", "KilledWorker", "StarlingError", "TaskError", "TaskTimeout"),
    "future": ("DoneAndNotDoneFutures", "Future", "as_completed", "futures_of", "wait"),
    "lock": ("Lock", "Semaphore"),
    "shared": ("Event", "Queue", "Variable"),
}
"""What the package puts into pickles, or tasks commonly use, by its module in the first release."""
OTHERS = {
    "_asking": ("ask",),
    "_async": ("AsyncClient",),
    "_companion": ("Companion",),
    "_datasets": ("Datasets",),
    "_executor": ("ClientExecutor",),
    "_functions": ("dumps",),
    "_gathering": ("gather",),
    "_lifeline": ("hold",),
    "_memfd": ("create",),
    "_memory": ("check_room",),
    "_profile": ("sample",),
    "_protocol.journal.loading": ("find_intact", "load", "unpickle"),
    "_protocol.journal.records": ("Extent",),
    "_query": ("Query",),
    "_session": ("Failure",),
    "client": ("LocalCluster",),
    "_servers.nanny": ("Nanny",),
    "_spec.cluster": ("SpecCluster",),
    "_spec.process": ("ProcessInterface",),
    "worker": ("get_worker", "main"),
}
"""Further names of earlier releases, which a function of a user may refer to."""
SENT_IN_PROTOCOL_10 = {
    "_client.addresses": ("get_address_host", "get_ip", "parse_address", "unparse_host_port"),
    "_client.event_loop": ("in_thread",),
    "_client.frame_tables": ("_columns_with_nulls", "_to_pandas", "_to_partition"),
    "_client.open_clients": ("default",),
    "_client.shared_values": ("Replaced",),
    "_client.task_stream": ("get_task_stream",),
    "actor": ("Actor", "ActorInfo", "_start"),
    "asynchronous": ("AsyncClient",),
    "query": ("Table",),
    "scheduler": ("Scheduler",),
}
"""The same for the names that c9d0f61 has added."""


def pickles_of(names: dict[str, tuple[str, ...]]) -> dict[bytes, str]:
    """For each name, a pickle that refers to it."""
    return {f"cstarling.{module}\n{name}\n.".encode(): name for module in names for name in names[module]}


RELEASED = pickles_of(SENT) | pickles_of(OTHERS) | pickles_of(SENT_IN_PROTOCOL_10)


@pytest.mark.slow
@pytest.mark.parametrize("module", ["_calls", "_async", "_client.frame_tables", "_protocol.journal.loading"])
def test_a_released_name_loads_before_the_package_is_imported(module: str) -> None:
    (pickled, *_) = pickles_of({module: (SENT | OTHERS | SENT_IN_PROTOCOL_10)[module]})
    script = f"import pickle; pickle.loads({pickled!r})"
    subprocess.run([sys.executable, "-c", script], cwd=Path(__file__).parents[2], check=True)


def test_a_client_loads_the_released_names() -> None:
    assert {pickled: pickle.loads(pickled).__name__ for pickled in RELEASED} == RELEASED


def test_a_worker_loads_the_released_names(client: Client) -> None:
    loaded = client.submit(lambda pickles: {each: pickle.loads(each).__name__ for each in pickles}, list(RELEASED))
    assert loaded.result() == RELEASED


def test_what_is_sent_has_the_names_that_earlier_releases_can_load() -> None:
    for pickled in pickles_of(SENT | SENT_IN_PROTOCOL_10):
        module = pickled[1:].split()[0]
        value = pickle.loads(pickled)
        assert pickle.dumps(value, 0, fix_imports=False).split()[0][1:] == module
        assert module in serialization.dumps_by_value(value)


def test_functions_are_compressed_with_the_dictionary_of_the_first_release() -> None:
    # The stream names its dictionary by this checksum.
    assert zlib.adler32(function_pickles._ZLIB_DICTIONARY) == 0x57088A9A


def test_the_names_in_pickles_of_fused_tasks_stay() -> None:
    names: dict[str, tuple[str, ...]] = {
        "_protocol.fused_steps": ("FusedSteps", "_Step", "_isolate", "run_template", "run_branches"),
        "_protocol.fresh_lists": ("mark_intermediate", "unpack"),
    }
    assert all(pickle.loads(pickled).__name__ == name for pickled, name in pickles_of(names).items())


def test_the_names_in_pickles_of_batches_stay() -> None:
    names: dict[str, tuple[str, ...]] = {"_blocks.batches.running": ("Recipe", "run_batch")}
    assert all(pickle.loads(pickled).__name__ == name for pickled, name in pickles_of(names).items())


def test_the_names_in_the_graph_of_a_rechunked_array_stay() -> None:
    names = {
        "_dask_hooks.exchanges.layers": ("_ExchangeLayer", "_annotate"),
        "_dask_compat.exchange": ("_UnfusedTask", "collect_cuts", "select_bundle"),
    }
    assert all(pickle.dumps(pickle.loads(pickled), 0).startswith(pickled[:-1]) for pickled in pickles_of(names))


@pytest.mark.parametrize(
    ("function", "module", "name"),
    [
        ("_shuffle.frames.pieces:shuffle_write", "_frames.exchange.pieces", "cut_partition"),
        ("_shuffle.frames.stale_files:_finish_write", "_frames.stale_files", "_finish_write"),
        ("_shuffle.arrays.rechunk:read_boxes", "_dask_hooks.exchanges.rechunk", "join_boxes"),
        ("_shuffle.bags:write_items", "_dask_hooks.exchanges.bags", "cut_items"),
    ],
)
def test_a_journal_knows_a_moved_function_by_its_released_name(function: str, module: str, name: str) -> None:
    describe = OBJECT_RULES["starling:PortableFunction"]
    assert describe(cast(Any, None), pkgutil.resolve_name(f"starling.{function}")) == (name, f"starling.{module}")


def test_the_names_in_pickles_of_open_files_and_their_locks_stay() -> None:
    names = {"_protocol.open_files": ("_open_hdf5", "_open_netcdf"), "lock": ("_FileLock",)}
    assert all(pickle.loads(pickled).__name__ == name for pickled, name in pickles_of(names).items())
