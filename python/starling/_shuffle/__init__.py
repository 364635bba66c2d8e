"""Shuffles of data frames, arrays and bags by Python tasks. `docs/internals/exchange.md` explains the design and terms.

`hooks` attaches the patches, and imports the modules that need Dask on demand. `starling._passes` lists the passes.

The functions that run on workers have `@PortableFunction`: their code is pickled into the tasks. So they are described
by a comment, since a docstring would be sent with every task. They exchange plain tuples, dicts and `SimpleNamespace`s,
since a worker of an earlier release would lack a class of ours.
"""
