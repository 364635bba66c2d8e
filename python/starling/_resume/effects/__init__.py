"""What the tasks of earlier runs have done to local files: whether it is still there, and how it is rolled back."""
