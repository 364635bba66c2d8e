"""Creates the buckets `one` and `two` in an emulator: `create_buckets.py ENDPOINT [AZURE_KEY]`."""

import base64
import hmac
import sys
from email.utils import formatdate
from http.client import HTTPConnection
from urllib.parse import urlsplit


def sign_for_azure(path: str, key: str) -> dict[str, str]:
    """Returns the headers of a request that creates the container `/ACCOUNT/NAME`."""
    account = path.split("/")[1]
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    # The eleven standard headers are empty.
    lines = ["PUT", *[""] * 11, *map(":".join, headers.items()), f"/{account}{path}", "restype:container"]
    signature = base64.b64encode(hmac.digest(base64.b64decode(key), "\n".join(lines).encode(), "sha256"))
    return {**headers, "Authorization": f"SharedKey {account}:{signature.decode()}"}


def create_buckets(endpoint: str, azure_key: str | None = None) -> None:
    """Creates both buckets, or exits with the emulator's answer."""
    for name in ("one", "two"):
        url = urlsplit(f"{endpoint}/{name}")
        connection = HTTPConnection(url.netloc)
        if azure_key:
            connection.request("PUT", f"{url.path}?restype=container", headers=sign_for_azure(url.path, azure_key))
        else:
            connection.request("PUT", url.path)
        response = connection.getresponse()
        if response.status not in (200, 201):
            sys.exit(response.read().decode())


if __name__ == "__main__":
    create_buckets(*sys.argv[1:])
