"""The client's methods for published data sets."""

from __future__ import annotations

import contextlib
from typing import Any, Final

from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable
from starling.datasets import Datasets

_NO_DEFAULT: Final = object()


class DatasetMethods(ClientBase):
    """A part of :class:`starling.Client`."""

    @property
    def datasets(self) -> Datasets:
        """The published data sets, as a dict."""
        return Datasets(self)

    @awaitable
    def publish_dataset(self, *args: Any, name: str | None = None, override: bool = False, **named: Any) -> None:
        """Keeps values in the cluster under names, also after this client has left.

        Parameters
        ----------
        *args
            The value for `name`. It may contain futures and persisted collections. Several become a tuple.
        name
            The name of that value.
        override
            True to replace a data set of the same name.
        **named
            Further values by their names.

        Raises
        ------
        KeyError
            A name is taken.

        Examples
        --------
        >>> client.publish_dataset(total=client.submit(sum, [1, 2]))
        >>> client.get_dataset("total").result()  # in any client
        3
        """
        if (name is None) != (not args):
            raise ValueError("a data set needs a value and a name: write publish_dataset(value, name='posts')")
        if name is not None:
            named[name] = args[0] if len(args) == 1 else args
        for own, value in named.items():
            self.datasets.publish(own, value, override)

    @awaitable
    def get_dataset(self, name: str, default: Any = _NO_DEFAULT) -> Any:
        """The value that was published under a name.

        Parameters
        ----------
        name
            The data set's name.
        default
            What to return if there is no such data set. Without it, the call raises `KeyError`.

        Examples
        --------
        >>> client.publish_dataset(limits=[0, 10])
        >>> client.get_dataset("limits"), client.get_dataset("other", None)
        ([0, 10], None)
        """
        return self.datasets[name] if default is _NO_DEFAULT else self.datasets.get(name, default)

    @awaitable
    def list_datasets(self) -> tuple[str, ...]:
        """The names of the published data sets, in alphabetical order.

        Examples
        --------
        >>> client.publish_dataset(train=[1, 2], test=[3])
        >>> client.list_datasets()
        ('test', 'train')
        """
        return tuple(iter(self.datasets))

    @awaitable
    def unpublish_dataset(self, name: str) -> None:
        """Removes a data set.

        Parameters
        ----------
        name
            The data set's name. An unknown one is ignored.

        Examples
        --------
        >>> client.publish_dataset(limits=[0, 10])
        >>> client.unpublish_dataset("limits")
        >>> "limits" in client.datasets
        False
        """
        with contextlib.suppress(KeyError):
            del self.datasets[name]
