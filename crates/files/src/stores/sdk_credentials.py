"""Prints short-lived credentials from a cloud's own package, for the kinds that the engine does not resolve itself.

The input is JSON with `package`, and optionally an AWS `profile`, the `info` of a Google credentials file, or the
`pickle` of a credential object. The last line of the output is JSON: that of `credential_process`, an OAuth response,
or `error`.
"""

# ruff: noqa: E402

import sys

# `python -c` searches the working directory first.
sys.path[:] = filter(None, sys.path)

import asyncio
import calendar
import inspect
import json
import pickle
import time
from typing import Any

# botocore does not reveal when credentials expire, but renews those that have less than 10 minutes left.
AWS_LIFETIME_SECONDS = 600


def from_botocore(request: dict[str, Any]) -> dict[str, Any]:
    import botocore.session

    keys = botocore.session.Session(profile=request["profile"]).get_credentials().get_frozen_credentials()
    return {
        "AccessKeyId": keys.access_key,
        "SecretAccessKey": keys.secret_key,
        "SessionToken": keys.token,
        "Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + AWS_LIFETIME_SECONDS)),
    }


def from_google_auth(request: dict[str, Any]) -> dict[str, Any]:
    import google.auth
    import google.auth.credentials
    import google.auth.exceptions
    from google.auth.transport.requests import Request

    scopes = ["https://www.googleapis.com/auth/cloud-platform"]
    if "pickle" in request:
        credentials = pickle.loads(bytes.fromhex(request["pickle"]))
    else:
        credentials, _ = google.auth.load_credentials_from_dict(request["info"], scopes=scopes)
    credentials = google.auth.credentials.with_scopes_if_required(credentials, scopes)
    try:
        credentials.refresh(Request())
    except google.auth.exceptions.RefreshError:
        # The object may have only an access token.
        if not credentials.valid:
            raise
    expires = credentials.expiry and calendar.timegm(credentials.expiry.utctimetuple())
    return {"access_token": credentials.token, "expires_in": expires and int(expires - time.time())}


def from_azure_identity(request: dict[str, Any]) -> dict[str, Any]:
    if "pickle" in request:
        credential = pickle.loads(bytes.fromhex(request["pickle"]))
    else:
        from azure.identity import DefaultAzureCredential

        credential = DefaultAzureCredential()
    token = credential.get_token("https://storage.azure.com/.default")
    if inspect.iscoroutine(token):
        token = asyncio.run(token)
    return {"access_token": token.token, "expires_in": int(token.expires_on - time.time())}


def main() -> None:
    request = json.load(sys.stdin)
    sources = {"botocore": from_botocore, "google-auth": from_google_auth, "azure-identity": from_azure_identity}
    try:
        response = sources[request["package"]](request)
    except Exception as error:
        is_missing = isinstance(error, ImportError) and "pickle" not in request
        # Further lines and arguments may quote a server's response.
        summary = str(error.args[0] if error.args else "").partition("\n")[0][:300]
        response = {"error": "not installed" if is_missing else f"{type(error).__name__}: {summary}"}
    print("\n" + json.dumps(response))


main()
