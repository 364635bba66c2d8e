"""The client-side optimization pass that fuses the tasks of Dask arrays, and compiles them to programs of calls.

Dask stores the result of every task as a full block. If a worker gets several tasks as one `Program`, it can replace
their calls by native kernels, and most intermediate blocks never have to exist. For `(x * 2).sum()` and `x.max()` in
one `compute`, each block of `x` changes like this, where brackets enclose one task::

    before                                  after

    [read] -+-> [mul, sum] -> ...           [read, mul, sum, max] -+-> ...
            +-> [max] ------> ...                                  +-> ...

`rewrite_blocks` in `_blocks/passes.py` runs the steps of the pass:

1. `code.py` and `forms.py` compile the tasks, and `table.py` numbers them.
2. `hoisting.py` moves the calls that many tasks would repeat into separate tasks.
3. `planning.py` and `regions.py` choose the *regions*: the groups of tasks that are fused.
4. `rewriting.py` replaces each region by a task that runs its program.

`docs/internals/blocks.md` follows one task through these steps.
"""
