"""The methods of `Client`, as one subclass of `ClientBase` for each subject."""
