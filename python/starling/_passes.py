"""The list of all passes over Dask's graphs, in their order. `_graph/pipeline.py` runs them.

A pass has the name of its function. The functions above the list stand for passes whose modules are slow to import, and
import them only for a graph that needs them.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from starling._blocks.passes import join_unknown, mirror_products, rewrite_blocks
from starling._dask_compat import graphs
from starling._dask_compat.lowered import Graph, Laziness, Lowered
from starling._dask_compat.switches import Switch
from starling._declines import note_decline
from starling._frames import hooks as frame_hooks
from starling._graph.culling import cull_tasks
from starling._graph.function_names import find_function_names
from starling._graph.fusion import fuse_tasks
from starling._graph.graph import TaskGraph
from starling._graph.lookup import bind_inputs, look_up_futures
from starling._graph.order import order_tasks
from starling._graph.pipeline import LAZY_LOWERING, LoweringPass, Pass, PassSettings, read_pass_settings, run_lowering
from starling._graph.speculation import find_speculative
from starling._graph.splitting import split_outputs
from starling._graph.target import TargetCluster
from starling._graph.templates import find_wide_layers
from starling._graph.writes import find_writes
from starling._shuffle.exchanges import find_exchanges
from starling._shuffle.inlining import inline_reads
from starling._shuffle.p2p import check_disk_shuffles


def _align_csv_blocks(lowered: Lowered) -> Lowered:
    """Precedes the lowering passes. It has no switch, since results depend on it."""
    if sys.modules.get("dask.dataframe") is None:
        return lowered
    from starling._frames.csv_blocks import align_blocks

    return align_blocks(lowered)


def feed_reads(lowered: Lowered) -> Graph:
    return frame_hooks.feed_reads(lowered)


def narrow_reads(lowered: Lowered) -> Graph:
    if sys.modules.get("dask.dataframe") is None or not frame_hooks.narrows_reads():
        return lowered.graph
    from starling._frames.tasks import csv_tasks

    return csv_tasks.narrow_reads(lowered)


def hash_directly(lowered: Lowered) -> Graph:
    if sys.modules.get("dask.dataframe") is None:
        return lowered.graph
    from starling._shuffle.frames import hashing

    return hashing.hash_directly(lowered)


def take_shortcuts(lowered: Lowered) -> Graph:
    if sys.modules.get("dask.dataframe") is None or not frame_hooks.narrows_reads():
        return lowered.graph
    from starling._frames import task_shortcuts

    return task_shortcuts.take_shortcuts(lowered)


def find_updates_in_place(graph: TaskGraph, target: TargetCluster) -> None:
    if "zarr" in sys.modules:
        from starling._graph.in_place import updates_remote_array

        graph.keeps_slots = updates_remote_array(graph)


def _assume_update_in_place(graph: TaskGraph) -> None:
    graph.keeps_slots = True


def mark_checkpoints(graph: TaskGraph, target: TargetCluster) -> None:
    graph.saver.mark_checkpoints(graph, target)


def localize_rechunks(graph: TaskGraph, target: TargetCluster) -> None:
    if "starling._shuffle.arrays.rechunk" not in sys.modules or not graph.block_bytes:
        return
    if graph.saver.observes_tasks or graph.checkpoints or graph.retained or graph.earlier:
        note_decline("a journal or a stage of a shuffle refers to the original tasks")
        return
    from starling._shuffle.arrays.local_rechunk import read_sources_whole

    read_sources_whole(graph, target)


def join_halos(graph: TaskGraph, target: TargetCluster) -> None:
    if graph.block_bytes:
        from starling._shuffle import halos

        halos.join_halos(graph, target)


def mark_partitions(graph: TaskGraph, target: TargetCluster) -> None:
    if "dask.bag" in sys.modules:
        from starling._graph import bag_partitions

        bag_partitions.mark_partitions(graph, target)


LOWERING_PASSES: Final[tuple[LoweringPass, ...]] = (feed_reads, narrow_reads, hash_directly, take_shortcuts)
"""The passes that follow `LAZY_LOWERING`, and precede the fingerprints of a journal. All are optional."""
GRAPH_PASSES: Final = (
    Pass(look_up_futures),
    Pass(cull_tasks),
    Pass(find_updates_in_place, is_optional=True, if_skipped=_assume_update_in_place),
    Pass(mark_checkpoints),
    Pass(check_disk_shuffles),
    Pass(inline_reads, is_optional=True),
    Pass(localize_rechunks, is_optional=True),
    Pass(mirror_products, is_optional=True),
    # Shuffles need it, and all their stages must agree on the parts.
    Pass(split_outputs),
    Pass(find_exchanges),
    Pass(rewrite_blocks, is_optional=True),
    Pass(join_halos, is_optional=True),
    Pass(join_unknown, is_optional=True),
    Pass(order_tasks),
    Pass(bind_inputs),
    Pass(fuse_tasks, is_optional=True),
    Pass(find_writes),
    Pass(find_speculative, is_optional=True),
    Pass(find_function_names, is_optional=True),
    Pass(mark_partitions, is_optional=True),
    Pass(find_wide_layers, is_optional=True),
)
OPTIONAL_NAMES: Final = (
    LAZY_LOWERING,
    *[each.__name__ for each in LOWERING_PASSES],
    *[each.name for each in GRAPH_PASSES if each.is_optional],
)
_SKIPPABLE_NAMES: Final = (*OPTIONAL_NAMES, *[switch.value for switch in Switch])
"""The setting also switches off the patches for speed, which read it themselves."""


def read_settings(has_journal: bool = False) -> PassSettings:
    """A computation reads them once, since a later stage may run after `dask.config.set` has ended."""
    return read_pass_settings(_SKIPPABLE_NAMES, has_journal)


def lower(dsk: Any, keys: Any, settings: PassSettings, has_retries: bool = False) -> Lowered:
    """`graphs.lower`, followed by the lowering passes."""

    def lower_graph(laziness: Laziness) -> Lowered:
        return _align_csv_blocks(graphs.lower(dsk, keys, has_retries, laziness))

    return run_lowering(lower_graph, LOWERING_PASSES, settings)


def lower_collections(
    collections: list[Any], optimize_graph: bool, finalize: bool, settings: PassSettings, has_retries: bool = False
) -> tuple[Lowered, list[Any]]:
    """`graphs.lower_collections`, followed by the lowering passes."""

    def lower_all(laziness: Laziness) -> Lowered:
        nonlocal collections
        lowered, collections = graphs.lower_collections(collections, optimize_graph, finalize, has_retries, laziness)
        return _align_csv_blocks(lowered)

    lowered = run_lowering(lower_all, LOWERING_PASSES, settings)
    return lowered, collections
