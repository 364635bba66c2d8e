"""Mocks of S3, GCS and Azure with their identity services. They verify signatures and tokens, and like the real ones
repeat a refused token in the error."""

from __future__ import annotations

import base64
import hashlib
import hmac
import http.server
import json
import re
import secrets
import threading
import time
from collections.abc import Callable
from urllib.parse import parse_qsl, quote, unquote, urlsplit

MODIFIED = "Mon, 01 Jan 2024 00:00:00 GMT"
Response = tuple[int, bytes | str, dict[str, str]]


class Request(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.url = urlsplit(self.path)
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.query = dict(parse_qsl(self.url.query, keep_blank_values=True))
        self.form = dict(parse_qsl(self.body.decode())) if "form" in self.headers.get("Content-Type", "") else {}
        status, body, headers = self.server.answer(self)
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for header in {"Content-Length": len(body), **headers}.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_HEAD = do_POST = do_PUT = do_GET  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


class Store(http.server.ThreadingHTTPServer):
    """The objects. A subclass decides who may access them."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.objects: dict[str, bytes] = {}
        self.parts: dict[int, bytes] = {}
        self.secrets: list[str] = []
        """All that were ever issued."""
        self.tokens: set[str] = set()
        self.refusals = 0
        self.after_request: Callable[[Request], object] = lambda request: None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def new_secret(self) -> str:
        self.secrets.append(secrets.token_hex(16))
        return self.secrets[-1]

    def new_token(self) -> str:
        self.tokens.add(token := self.new_secret())
        return token

    def oauth_response(self) -> Response:
        lifetime = {"expires_in": 3600, "expires_on": str(int(time.time()) + 3600)}
        return 200, json.dumps({"access_token": self.new_token(), "token_type": "Bearer", **lifetime}), {}

    def refuse(self, request: Request, status: int, code: str) -> Response:
        self.refusals += 1
        echo = f"{request.headers['x-amz-security-token']} {request.headers['Authorization']} {request.url.query}"
        return status, f"<Error><Code>{code}</Code><Message>refused</Message><Token-0>{echo}</Token-0></Error>", {}

    def access(self, request: Request, path: str) -> Response:
        response = self._list(request, path) if "/" not in path.rstrip("/") else self._object(request, path)
        self.after_request(request)
        return response

    def _list(self, request: Request, bucket: str) -> Response:
        bucket = bucket.rstrip("/") + "/"
        prefix = bucket + request.query.get("prefix", "")
        found = [(name[len(bucket) :], len(it)) for name, it in sorted(self.objects.items()) if name.startswith(prefix)]
        if request.query.get("comp") == "list":
            entry = (
                f"<Blob><Name>%s</Name><Properties><Content-Length>%d</Content-Length><Last-Modified>{MODIFIED}"
                "</Last-Modified><Content-Type>text/csv</Content-Type></Properties></Blob>"
            )
            blobs = "".join(entry % it for it in found)
            return 200, f"<EnumerationResults><Blobs>{blobs}</Blobs></EnumerationResults>", {}
        entry = "<Contents><Key>%s</Key><Size>%d</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
        return 200, f"<ListBucketResult>{''.join(entry % it for it in found)}</ListBucketResult>", {}

    def _object(self, request: Request, path: str) -> Response:
        headers = {"ETag": '"1"', "Last-Modified": MODIFIED}
        if "partNumber" in request.query:
            self.parts[int(request.query["partNumber"])] = request.body
            return 200, "", headers
        if request.command == "POST":
            if "uploadId" in request.query:
                self.objects[path] = b"".join(self.parts.pop(number) for number in sorted(self.parts))
            return 200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>", {}
        if request.command == "PUT":
            self.objects[path] = request.body
            return 200, "", headers
        if (data := self.objects.get(path)) is None:
            return 404, "<Error><Code>NoSuchKey</Code></Error>", {}
        if part := re.match(r"bytes=(\d+)-(\d*)", request.headers.get("Range", "")):
            first, last = int(part[1]), min(int(part[2] or len(data)), len(data) - 1)
            return 206, data[first : last + 1], {**headers, "Content-Range": f"bytes {first}-{last}/{len(data)}"}
        return 200, data, headers


class S3(Store):
    """Also STS, the portal of single sign-on, and the endpoints of containers and machines."""

    def __init__(self) -> None:
        super().__init__()
        self.keys: dict[str, tuple[dict[str, str], float]] = {}
        self.lifetime = 3600
        self.has_machine_role = False
        self.regions: dict[str, str] = {}

    def new_keys(self) -> dict[str, str]:
        expires = int(time.time()) + self.lifetime
        keys = {
            "AccessKeyId": f"ASIA{len(self.secrets)}",
            "SecretAccessKey": self.new_secret(),
            "SessionToken": self.new_secret(),
            "Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(expires)),
        }
        self.keys[keys["AccessKeyId"]] = keys, expires
        return keys

    def answer(self, request: Request) -> Response:
        path = unquote(request.url.path)[1:]
        if path == "container" or path.startswith("latest/") or path == "federation/credentials":
            return self._metadata(request, path)
        if request.form.get("Action") == "AssumeRoleWithWebIdentity":
            problem = None if request.form["WebIdentityToken"] in self.tokens else (400, "InvalidIdentityToken")
        elif path.startswith("public") and "Authorization" not in request.headers:
            problem = None
        else:
            region = self.regions.get(path.split("/")[0], "us-east-1")
            if "Authorization" in request.headers and f"/{region}/" not in request.headers["Authorization"]:
                return 301, "<Error><Code>PermanentRedirect</Code></Error>", {"x-amz-bucket-region": region}
            problem = self._verify(request, region, "sts" if request.form else "s3")
        if problem:
            return self.refuse(request, *problem)
        if action := request.form.get("Action"):
            if request.form["RoleArn"].endswith("/guarded") and request.form.get("ExternalId") != "partner":
                return self.refuse(request, 403, "AccessDenied")
            keys = "".join(f"<{name}>{value}</{name}>" for name, value in self.new_keys().items())
            return 200, f"<Response><{action}Result><Credentials>{keys}</Credentials></{action}Result></Response>", {}
        return self.access(request, path)

    def _metadata(self, request: Request, path: str) -> Response:
        if path == "latest/api/token":
            return (200, self.new_token(), {}) if self.has_machine_role else (404, "", {})
        names = ["Authorization", "x-aws-ec2-metadata-token", "x-amz-sso_bearer_token"]
        if self.tokens.isdisjoint(map(request.headers.get, names)):
            return 401, "", {}
        if path.endswith("security-credentials/"):
            return 200, "role", {}
        keys = self.new_keys()
        if path == "federation/credentials":
            fields = {name[0].lower() + name[1:]: value for name, value in keys.items()}
            return 200, json.dumps({"roleCredentials": {**fields, "expiration": int(time.time() + 3600) * 1000}}), {}
        return 200, json.dumps({**keys, "Token": keys["SessionToken"]}).replace("SessionToken", "Unused"), {}

    def _verify(self, request: Request, region: str, service: str) -> tuple[int, str] | None:
        pattern = r"Credential=(\w+)/(\d+)/\S+ ?SignedHeaders=([^,]+), ?Signature=(\w+)"
        if not (fields := re.search(pattern, request.headers.get("Authorization", ""))) or fields[1] not in self.keys:
            return 403, "InvalidAccessKeyId"
        (keys, expires), day, names = self.keys[fields[1]], fields[2], fields[3]
        if time.time() >= expires:
            return 400, "ExpiredToken"
        query = "&".join(f"{quote(name, '')}={quote(value, '')}" for name, value in sorted(request.query.items()))
        headers = "".join(f"{name}:{request.headers[name]}\n" for name in names.split(";"))
        digest = hashlib.sha256(request.body).hexdigest()
        canonical = "\n".join([request.command, request.url.path, query, headers, names, digest])
        scope = [day, region, service, "aws4_request"]
        text = ["AWS4-HMAC-SHA256", request.headers["x-amz-date"], "/".join(scope)]
        key = f"AWS4{keys['SecretAccessKey']}".encode()
        for part in [*scope, "\n".join([*text, hashlib.sha256(canonical.encode()).hexdigest()])]:
            key = hmac.digest(key, part.encode(), "sha256")
        is_valid = key.hex() == fields[4] and request.headers["x-amz-security-token"] == keys["SessionToken"]
        return None if is_valid else (403, "SignatureDoesNotMatch")


class Gcs(Store):
    """Also the token services and the metadata server."""

    has_service_account = False

    def answer(self, request: Request) -> Response:
        path = unquote(request.url.path)[1:]
        if path == "token":
            is_known = request.form.get("refresh_token", request.form.get("subject_token")) in self.tokens
            return self.oauth_response() if is_known else (400, '{"error": "invalid_grant"}', {})
        if path.startswith("computeMetadata/"):
            is_served = self.has_service_account and request.headers["Metadata-Flavor"] == "Google"
            return self.oauth_response() if is_served else (404, "", {})
        token = request.headers["Authorization"]
        if path.startswith("public") if token is None else token.removeprefix("Bearer ") in self.tokens:
            return self.access(request, path)
        return self.refuse(request, 401, "AuthenticationRequired")


class Azure(Store):
    """The account `firm`, its tenant's token service, and the endpoint of a managed identity."""

    def __init__(self) -> None:
        super().__init__()
        self.key = self.new_secret()
        self.has_managed_identity = False

    def answer(self, request: Request) -> Response:
        path = unquote(request.url.path)[1:]
        if path == "tenant/oauth2/v2.0/token":
            is_known = request.form["client_id"] == "app" and request.form["client_secret"] in self.tokens
            return self.oauth_response() if is_known else (401, '{"error": "invalid_client"}', {})
        if path == "identity":
            return self.oauth_response() if self.has_managed_identity else (404, "", {})
        if (authorization := request.headers["Authorization"]) is None:
            is_allowed = request.query["sig"] in self.tokens if "sig" in request.query else path.startswith("public")
        else:
            is_allowed = authorization in [self._sign(request), *(f"Bearer {token}" for token in list(self.tokens))]
        return self.access(request, path) if is_allowed else self.refuse(request, 403, "AuthenticationFailed")

    def _sign(self, request: Request) -> str:
        standard = "Content-Encoding Content-Language Content-Length Content-MD5 Content-Type Date If-Modified-Since "
        values = [request.headers.get(name, "") for name in (standard + "If-Match If-None-Match").split()]
        values += [request.headers.get("If-Unmodified-Since", ""), request.headers.get("Range", "")]
        values[2] = values[2].lstrip("0")
        own = sorted(f"{name.lower()}:{it}" for name, it in request.headers.items() if name.startswith("x-ms-"))
        query = [f"{name}:{value}" for name, value in sorted(request.query.items())]
        text = "\n".join([request.command, *values, *own, f"/firm{request.url.path}", *query])
        signature = hmac.digest(base64.b64decode(self.key), text.encode(), "sha256")
        return f"SharedKey firm:{base64.b64encode(signature).decode()}"
