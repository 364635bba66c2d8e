"""Programs of the kinds that Dask's users run, and their data. They know nothing of the system that runs them."""
