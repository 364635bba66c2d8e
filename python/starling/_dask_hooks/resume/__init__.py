"""The files of a resumable job: stamps of its inputs, checks of its outputs, and the wrappers of Dask's writers."""
