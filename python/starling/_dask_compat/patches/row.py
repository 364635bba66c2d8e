"""The form of a row of the table of patches."""

from __future__ import annotations

from typing import Final, NamedTuple

from starling._dask_compat.releases import Version
from starling._dask_compat.switches import Switch

_PUBLIC_PACKAGES: Final = (
    *("dask.array", "dask.bag", "dask.bytes", "dask.dataframe", "dask", "dask_array", "distributed"),
    *("icechunk", "odc.loader", "rasterio", "s3fs", "xarray", "zarr"),
)
"""The import of one of these applies the patches of all its modules, so that a renamed module is noticed too."""


class Patch(NamedTuple):
    target: str
    """The patched object, as `module:member`."""
    reason: str
    if_missing: str = ""
    """What a user loses with a release that has changed the target."""

    # What the target must look like, and in which releases.
    parameters: str | None = None
    """The target's leading parameters. `_` matches any name, and parameters after `...` may be in any position."""
    since: Version = ()
    """The first release of the library that needs the patch."""
    before: Version | None = None
    """The first release that no longer needs it."""
    known_since: Version = ()
    """The first release that is known to have the target, if that is later than `releases.OLDEST_KNOWN`. An earlier
    one is patched if it has the target, and is otherwise left alone without a warning."""
    is_async: bool = False
    caller: str | None = None
    """A function that must refer to the target, since the patch has no effect otherwise."""
    uses: tuple[str, ...] = ()
    """Other members of the library that the replacement needs, each as `module:member`."""

    # What happens if it looks different. Each row warns.
    is_essential: bool = False
    """True for a row for safety: results would be wrong without it. `if_missing` then names what is refused."""
    guards: tuple[str, ...] = ()
    """For a guard, which rejects an unsafe operation: it is applied only if one of these patches cannot be."""

    switch: Switch | None = None
    """For a patch that only gains speed: its name in `starling.skip-passes`. `patching.attach` obeys it. A replacement
    that `patching.replace` installs must check it itself."""

    # How it is applied. By default, a module's member is rebound in all modules of the package that have imported it.
    in_place: bool = False
    """True for a function that programs may have imported by name, or that is known by its identity. Its code is
    replaced."""
    only_here: bool = False
    """True if the package's other modules must keep the original."""
    siblings: tuple[str, ...] = ()
    """Prefixes of further methods of the target's class, which get the same patch if a release has them."""
    is_new: bool = False
    """True if the patch adds this member, so that only its class must exist."""
    after: str | None = None
    """The module whose import applies the patch, if that is not the default of :attr:`trigger`."""
    applied_by: str | None = None
    """For a change that replaces no member of a module or class, such as an entry of `sys.meta_path`: the part of
    Starling that makes it."""

    @property
    def name(self) -> str:
        return self.target.replace(":", ".")

    @property
    def package(self) -> str:
        """The library, whose version counts."""
        top_level = self.name.partition(".")[0]
        # That is a namespace of several libraries.
        return "odc.loader" if top_level == "odc" else top_level

    @property
    def trigger(self) -> str:
        """The module whose import applies the patch."""
        if self.after is not None:
            return self.after
        module = (self.caller or self.target).partition(":")[0]
        dotted = f"{module}."
        for package in _PUBLIC_PACKAGES:
            if dotted.startswith(f"{package}."):
                return package
        return module
