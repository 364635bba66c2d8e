"""`Worker` and `get_worker`, and the entry point of worker processes: `python -m starling.worker`."""

from starling._worker.main import main
from starling._worker.slot import Worker, get_worker

__all__ = ["Worker", "get_worker", "main"]

if __name__ == "__main__":
    main()
