"""The foundation of the client: the session, the event loop, and the current client and task.

A `Future` holds a `Task` (`task.py`), which belongs to a `Session` (`session.py`). The session's base class, `Channel`
(`channel.py`), exchanges messages with the cluster. For a user's client, it does so through a sidecar process,
`starling client`, which the code calls the *companion*. Inside a task, it talks to the worker's node.

The higher layers all build on this package, so it must not import them at run time. They attach through hooks such as
`journal_hooks.py` and `computation_context.py`.
"""
