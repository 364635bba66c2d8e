"""Records what tasks and the script read and write. Nothing is installed in a process without a journal."""
