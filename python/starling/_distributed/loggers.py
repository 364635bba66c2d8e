"""The `logger` of each of Dask's modules, whose level or handlers programs change."""

import logging
from typing import Final

client: Final = logging.getLogger("distributed.client")
core: Final = logging.getLogger("distributed.core")
nanny: Final = logging.getLogger("distributed.nanny")
scheduler: Final = logging.getLogger("distributed.scheduler")
utils: Final = logging.getLogger("distributed.utils")
worker: Final = logging.getLogger("distributed.worker")
