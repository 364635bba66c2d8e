"""Worker and nanny plugins, for :meth:`starling.Client.register_plugin`.

Clusters store pickles of these classes, so they keep their modules and names.
"""

from starling.plugins.base import Environ, Nanny, NannyPlugin, WorkerPlugin
from starling.plugins.installers import CondaInstall, InstallPlugin, PipInstall
from starling.plugins.uploads import UploadDirectory, UploadFile

__all__ = [
    "CondaInstall",
    "Environ",
    "InstallPlugin",
    "Nanny",
    "NannyPlugin",
    "PipInstall",
    "UploadDirectory",
    "UploadFile",
    "WorkerPlugin",
]
