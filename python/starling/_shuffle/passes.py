"""The passes over a graph that shuffles add to `_graph/pipeline.py`."""

from __future__ import annotations

from typing import Final

from starling._graph.pipeline import FeaturePasses
from starling._shuffle.exchanges import find_exchanges
from starling._shuffle.inlining import inline_reads
from starling._shuffle.p2p import check_disk_shuffles

SHUFFLE_PASSES: Final = FeaturePasses((check_disk_shuffles, inline_reads), (find_exchanges,))
