"""The methods of `Client`, as one `ClientBase` mixin per topic."""
