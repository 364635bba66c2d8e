"""`Client` methods for published datasets."""

from __future__ import annotations

import contextlib
from typing import Any, Final

from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable
from starling.datasets import Datasets

_NO_DEFAULT: Final = object()


class DatasetMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    @property
    def datasets(self) -> Datasets:
        """The published datasets, as a mutable mapping."""
        return Datasets(self)

    @awaitable
    def publish_dataset(self, *args: Any, name: str | None = None, override: bool = False, **named: Any) -> None:
        """Publishes named datasets, which stay on the cluster after this client disconnects.

        Parameters
        ----------
        *args
            The value to publish as `name`. It may contain futures and persisted collections. Several values are
            published as a tuple. Without `name`, a dict of values by their names.
        name
            The name for the positional value: a string, a number, or a tuple of these.
        override
            True to replace a dataset of the same name.
        **named
            Additional datasets, as `name=value`.

        Raises
        ------
        KeyError
            A dataset with that name already exists.

        Examples
        --------
        >>> client.publish_dataset(total=client.submit(sum, [1, 2]))
        >>> client.get_dataset("total").result()  # in any client
        3
        """
        if name is None and len(args) == 1 and isinstance(args[0], dict):
            named = args[0] | named
        elif (name is None) != (not args):
            raise ValueError("a dataset needs a value and a name: write publish_dataset(value, name='posts')")
        if name is not None:
            named[name] = args[0] if len(args) == 1 else args
        for dataset_name, value in named.items():
            self.datasets.publish(dataset_name, value, override)

    @awaitable
    def get_dataset(self, name: str | list[str], default: Any = _NO_DEFAULT) -> Any:
        """Returns a published dataset.

        Parameters
        ----------
        name
            The dataset's name, or a list of names for a list of datasets.
        default
            Returned if there is no such dataset. Without a default, a missing dataset raises `KeyError`.

        Examples
        --------
        >>> client.publish_dataset(limits=[0, 10])
        >>> client.get_dataset("limits"), client.get_dataset("other", None)
        ([0, 10], None)
        """
        if isinstance(name, list):
            return [self.get_dataset(each, default) for each in name]
        return self.datasets[name] if default is _NO_DEFAULT else self.datasets.get(name, default)

    @awaitable
    def list_datasets(self) -> tuple[str, ...]:
        """Returns the names of the published datasets, in alphabetical order, with those that are not strings first.

        Examples
        --------
        >>> client.publish_dataset(train=[1, 2], test=[3])
        >>> client.list_datasets()
        ('test', 'train')
        """
        return tuple(iter(self.datasets))

    @awaitable
    def unpublish_dataset(self, name: str | list[str]) -> None:
        """Removes a dataset.

        The futures that any client got from it keep their results, and pending ones go on computing.

        Parameters
        ----------
        name
            The name of the dataset, or a list of names. An unknown name is ignored.

        Examples
        --------
        >>> client.publish_dataset(limits=[0, 10])
        >>> client.unpublish_dataset("limits")
        >>> "limits" in client.datasets
        False
        """
        for each in name if isinstance(name, list) else [name]:
            with contextlib.suppress(KeyError):
                del self.datasets[each]
