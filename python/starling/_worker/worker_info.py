"""What a task knows about its worker."""

from __future__ import annotations

import os
import tempfile
from typing import Any

from starling.local_cluster import LOCAL_DIRECTORY


class Worker:
    """The worker that runs a task, as :func:`starling.get_worker` returns it: its `name`, `address` and `id`."""

    def __init__(self, hello: dict[str, Any]) -> None:
        self.name: str = hello.get("name", "")
        self.address: str = hello.get("address", "")
        self.id: str = hello.get("node", "")

    @property
    def local_directory(self) -> str:
        """A folder that only this worker's tasks use. It is made when one of them first asks for it."""
        above = os.environ.get(LOCAL_DIRECTORY) or tempfile.gettempdir()
        folder = os.path.join(above, f"starling-worker-{self.address}")
        os.makedirs(folder, mode=0o700, exist_ok=True)
        if os.lstat(folder).st_uid != os.getuid():
            raise PermissionError(f"{folder} belongs to another user: name a folder of your own in {LOCAL_DIRECTORY}")
        return folder

    def __repr__(self) -> str:
        return f"<Worker {self.name!r}>"
