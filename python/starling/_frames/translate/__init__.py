"""Gives each of Dask's expressions its SQL, or declines it."""
