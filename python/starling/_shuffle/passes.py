"""The passes over a graph that shuffles add to `_graph/pipeline.py`."""

from __future__ import annotations

import sys
from typing import Final

from starling._graph.graph import TaskGraph
from starling._graph.pipeline import FeaturePasses, Pass
from starling._graph.target import Target
from starling._shuffle.exchanges import find_exchanges
from starling._shuffle.inlining import inline_reads
from starling._shuffle.p2p import check_disk_shuffles


def localize_rechunks(graph: TaskGraph, target: Target) -> None:
    """See `arrays/local_rechunk.py`, which needs NumPy."""
    # Journals and the stages of a shuffle refer to the original tasks.
    keeps_tasks = graph.saver.observes_tasks or graph.checkpoints or graph.retained or graph.earlier
    if "starling._shuffle.arrays.rechunk" in sys.modules and graph.block_bytes and not keeps_tasks:
        from starling._shuffle.arrays.local_rechunk import read_sources_whole

        read_sources_whole(graph, target)


SHUFFLE_PASSES: Final = FeaturePasses(
    before_splitting=(
        Pass(check_disk_shuffles),
        Pass(inline_reads, is_optional=True),
        Pass(localize_rechunks, is_optional=True),
    ),
    after_splitting=(Pass(find_exchanges),),
)
