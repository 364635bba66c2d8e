"""The pass that turns the tasks of arrays into programs of calls. It runs in the client."""
