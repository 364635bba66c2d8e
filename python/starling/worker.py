"""The worker of a task, and the program that a node starts to run tasks."""

from starling._worker.main import main
from starling._worker.slot import Worker, get_worker

__all__ = ["Worker", "get_worker", "main"]

if __name__ == "__main__":
    main()
