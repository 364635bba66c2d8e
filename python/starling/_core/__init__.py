"""The foundation of the client: the session, the event loop, and the current client and task."""
