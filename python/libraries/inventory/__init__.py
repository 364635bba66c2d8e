"""The inventory of Dask's interface, with Starling's support for each entry.

`dask_api` reads the entries from the installed packages, `classify` finds the support of each, `table` has those that
the package's code does not show, and `page` writes the manual's page of differences.
"""
