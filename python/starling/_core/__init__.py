"""What every part of a client builds on: the session, the event loop, and the current client and task."""
