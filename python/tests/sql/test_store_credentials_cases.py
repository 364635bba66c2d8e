"""How the engine finds, renews and hides credentials. The scheduler, the workers and the client are separate processes.

`test_store_credentials.py` runs these cases, except those named `with_packages`. They need s3fs, gcsfs and adlfs, which
`../check-stores` provides.
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
import types
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest
from mock_clouds import S3, Azure, Gcs, Request, Store
from nodes import Nodes
from test_tickets import issue
from waiting import TIMEOUT_SECONDS, until

from starling import Client, Table
from starling.errors import StarlingError

NUMBERS = itertools.count()
ROLE = "role_arn = arn:aws:iam::123456789012:role/"


class Site:
    """The mocks, and a cluster without credentials that logs and records all that it can."""

    def __init__(self, program: str, home: Path) -> None:
        self.s3, self.gcs, self.azure, self.home = S3(), Gcs(), Azure(), home
        self.nodes = Nodes(program, home)
        self.messages: list[str] = []
        """The errors and plans that clients have seen."""
        os.environ.update(
            HOME=str(home),
            PATH=f"{home}/bin{os.pathsep}{os.environ['PATH']}",
            STARLING_LOG="trace",
            AWS_ENDPOINT_URL=self.s3.url,
            AWS_EC2_METADATA_SERVICE_ENDPOINT=self.s3.url,
            GOOGLE_BASE_URL=self.gcs.url,
            GOOGLE_ALLOW_HTTP="true",
            GCE_METADATA_HOST=self.gcs.url.removeprefix("http://"),
            GCE_METADATA_IP=self.gcs.url.removeprefix("http://"),
            AZURE_STORAGE_ACCOUNT_NAME="firm",
            AZURE_STORAGE_ENDPOINT=self.azure.url,
            AZURE_AUTHORITY_HOST=self.azure.url,
            AZURE_POD_IDENTITY_AUTHORITY_HOST=self.azure.url,
            AZURE_ALLOW_HTTP="true",
            IDENTITY_ENDPOINT=f"{self.azure.url}/identity",
        )

    def start_scheduler(self) -> None:
        self.nodes.start_scheduler("--record", str(self.home / "recording"), "--dashboard-address", "127.0.0.1:8787")

    def connect(self) -> Client:
        """A client whose process logs into a file."""
        with (self.home / "clients.log").open("ab") as log:
            stderr = os.dup(2)
            os.dup2(log.fileno(), 2)
            try:
                return self.nodes.client()
            finally:
                os.dup2(stderr, 2)
                os.close(stderr)

    def write(self, name: str, text: str) -> str:
        path = self.home / "files" / name if "/" not in name else self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o700)
        return str(path)

    def url(self, scheme: str, bucket: str = "bucket") -> str:
        """A file in a new bucket, for which no node has credentials yet."""
        store: Store = {"s3": self.s3, "gs": self.gcs, "az": self.azure}[scheme]
        path = f"{bucket}{next(NUMBERS)}/t.csv"
        store.objects[path] = b"x\n1\n2\n"
        return f"{scheme}://{path}"

    def total(self, url: str, options: dict[str, Any] | None = None) -> int:
        return scalar(self.client, "SELECT sum(x) FROM t", t=Table(url, storage_options=options))

    def error(self, url: str, options: dict[str, Any] | None = None) -> str:
        with pytest.raises(StarlingError) as caught:
            self.total(url, options)
        self.messages.append(str(caught.value))
        return self.messages[-1]

    def key_options(self) -> dict[str, str]:
        keys = self.s3.new_keys()
        return {"key": keys["AccessKeyId"], "secret": keys["SecretAccessKey"], "token": keys["SessionToken"]}

    def key_variables(self) -> dict[str, str]:
        names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
        return dict(zip(names, self.key_options().values(), strict=True))

    def key_lines(self) -> str:
        return "".join(f"{name.lower()} = {value}\n" for name, value in self.key_variables().items())

    def container(self) -> dict[str, str]:
        return {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.s3.url}/container",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN": self.s3.new_token(),
        }

    def google_user(self) -> dict[str, str]:
        secrets = {"client_secret": self.gcs.new_secret(), "refresh_token": self.gcs.new_token()}
        return {"type": "authorized_user", "client_id": "app", "token_uri": f"{self.gcs.url}/token", **secrets}


def scalar(client: Client, sql: str, **arguments: Any) -> Any:
    return client.sql(sql, **arguments).to_arrow(TIMEOUT_SECONDS)[0][0].as_py()


@pytest.fixture(scope="module")
def cluster(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    addresses = subprocess.run(["ip", "-o", "link", "show", "up"], capture_output=True, text=True, check=True).stdout
    assert len(addresses.splitlines()) == 1, f"run this in a network with only loopback, not {socket.if_nameindex()}"
    for name in [name for name in os.environ if re.match("AWS_|AZURE_|GOOGLE_|FSSPEC_|CLOUDSDK_|STORAGE_EMU", name)]:
        del os.environ[name]
    site = Site(program, tmp_path_factory.mktemp("home"))
    try:
        site.start_scheduler()
        site.nodes.start_worker("first")
        with site.connect() as site.client:
            site.client.wait_for_workers(1)
            yield site
    finally:
        for name in list(site.nodes.processes):
            site.nodes.kill(name)


@pytest.fixture
def site(cluster: Site) -> Iterator[Site]:
    """Undoes what a case has set up."""
    environment = dict(os.environ)
    yield cluster
    os.environ.clear()
    os.environ.update(environment)
    fsspec.config.conf.clear()
    for path in [*cluster.home.glob(".*/**/*"), *cluster.home.glob("files/*"), *cluster.home.glob("bin/*")]:
        if path.is_file():
            path.unlink()
    cluster.s3.has_machine_role = cluster.gcs.has_service_account = cluster.azure.has_managed_identity = False
    cluster.s3.lifetime, cluster.s3.after_request = 3600, lambda request: None


def with_process(site: Site) -> None:
    path = site.write("keys", json.dumps({"Version": 1, **site.s3.new_keys()}))
    site.write(".aws/config", f"[default]\ncredential_process = cat '{path}'\n")


def with_role_chain(site: Site) -> None:
    site.write(".aws/credentials", f"[base]\n{site.key_lines()}")
    last = f"[profile last]\n{ROLE}guarded\nexternal_id = partner\nsource_profile = first\n"
    site.write(".aws/config", f"[profile first]\n{ROLE}first\nsource_profile = base\n{last}")
    os.environ["AWS_PROFILE"] = "last"


def with_container_as_source(site: Site) -> None:
    site.write(".aws/config", f"[default]\n{ROLE}first\ncredential_source = EcsContainer\n")
    os.environ.update(site.container())


def with_web_identity(site: Site) -> None:
    token_file = site.write("token", site.s3.new_token())
    os.environ.update(AWS_ROLE_ARN=ROLE.split()[-1] + "pod", AWS_WEB_IDENTITY_TOKEN_FILE=token_file)


def with_machine_role(site: Site) -> None:
    site.write(".aws/config", "[default]\nregion = us-east-1\n")
    site.s3.has_machine_role = True


def with_keys_before_process(site: Site) -> None:
    site.write(".aws/config", "[default]\ncredential_process = false\n")
    site.write(".aws/credentials", f"[default]\n{site.key_lines()}")


AWS_SOURCES: dict[str, Callable[[Site], object]] = {
    "keys set later": lambda site: os.environ.update(site.key_variables()),
    "default profile": lambda site: site.write(".aws/credentials", f"[default]\n{site.key_lines()}"),
    "credential_process": with_process,
    "keys before process": with_keys_before_process,
    "role chain": with_role_chain,
    "container": lambda site: os.environ.update(site.container()),
    "container as source": with_container_as_source,
    "web identity": with_web_identity,
    "machine": with_machine_role,
}


@pytest.mark.parametrize("source", AWS_SOURCES)
def test_s3_credentials_are_found(site: Site, source: str) -> None:
    AWS_SOURCES[source](site)
    assert site.total(site.url("s3")) == 3


@pytest.mark.parametrize("source", AWS_SOURCES)
def test_s3fs_finds_the_same_with_packages(site: Site, source: str) -> None:
    AWS_SOURCES[source](site)
    os.environ["AWS_DEFAULT_REGION"] = "us-east-1"
    assert fsspec.filesystem("s3", skip_instance_cache=True).cat_file(site.url("s3")) == b"x\n1\n2\n"


def test_fsspec_configuration_applies(site: Site) -> None:
    fsspec.config.conf["s3"] = site.key_options()
    assert site.total(site.url("s3")) == 3
    fsspec.config.conf.clear()
    site.write(".config/fsspec/s3.json", json.dumps({"s3": site.key_options()}))
    os.environ.update(AWS_ENDPOINT_URL="http://127.0.0.1:1", FSSPEC_S3_ENDPOINT_URL=site.s3.url)
    assert site.total(site.url("s3")) == 3


def test_an_unusable_configuration_of_another_cloud_does_not_fail_a_query(site: Site) -> None:
    fsspec.config.conf.update(abfs={"credential": threading.Lock()}, s3=site.key_options())
    with pytest.warns(UserWarning, match="ignores fsspec's configuration of abfs"):
        assert site.total(site.url("s3")) == 3


def test_the_command_line_finds_credentials(site: Site) -> None:
    site.write(".config/fsspec/s3.ini", "[s3]\nprofile = last\n")
    with_role_chain(site)
    del os.environ["AWS_PROFILE"]
    site.messages.append(site.nodes.run("sql", f"SELECT sum(x) * 1111 FROM '{site.url('s3')}'"))
    assert re.search(r"\b3,?333\b", site.messages[-1].replace("\x1b", " "))


def test_options_belong_to_one_table_and_one_client(site: Site) -> None:
    url, options = site.url("s3"), site.key_options()
    other = S3()
    other.objects[url.removeprefix("s3://")] = b"x\n40\n"
    keys = other.new_keys()
    names = {"aws_access_key_id": "AccessKeyId", "aws_secret_access_key": "SecretAccessKey"}
    client_kwargs = {name: keys[field] for name, field in names.items()} | {"endpoint_url": other.url}
    elsewhere = Table(url, storage_options={"client_kwargs": client_kwargs, "token": keys["SessionToken"]})
    both = "SELECT sum(x) FROM (SELECT * FROM a UNION ALL SELECT * FROM b)"
    assert scalar(site.client, both, a=Table(url, storage_options=options), b=elsewhere) == 43
    assert scalar(site.client, both) == 43
    assert "AWS_ACCESS_KEY_ID is not set" in site.error(url)
    with site.connect() as client:
        os.environ.update(site.key_variables())
        assert scalar(client, f"SELECT sum(x) FROM '{url}'") == 3
        for name in site.key_variables():
            del os.environ[name]
        assert "AWS_ACCESS_KEY_ID is not set" in site.error(url)


def test_options_replace_the_identity_of_the_environment(site: Site) -> None:
    os.environ.update(site.key_variables(), AWS_SECRET_ACCESS_KEY="wrong")
    site.write(".aws/credentials", f"[work]\n{site.key_lines()}")
    assert site.total(site.url("s3"), {"profile": "work", "default_block_size": 5}) == 3
    assert site.total(site.url("s3", "public"), {"anon": True}) == 3


def test_options_apply_to_statements_that_read_and_write(site: Site) -> None:
    source, folder = site.url("gs"), site.url("s3").replace("t.csv", "out")
    options = {"s3": site.key_options(), "gs": {"token": site.gcs.new_token()}}
    for target in [f"'{folder}.parquet'", f"'{folder}/' STORED AS CSV"]:
        assert scalar(site.client, f"COPY (SELECT * FROM '{source}') TO {target}", storage_options=options) == 2
    site.client.sql(f"CREATE EXTERNAL TABLE e STORED AS CSV LOCATION '{folder}/'", storage_options=options).to_arrow()
    assert scalar(site.client, "INSERT INTO e VALUES (10)") == 1
    assert scalar(site.client, "SELECT sum(x) FROM e") == 13
    assert scalar(site.client, "SELECT sum(x) FROM p", p=f"{folder}.parquet", storage_options=options) == 3
    for sql in ["EXPLAIN VERBOSE SELECT * FROM e, p", "EXPLAIN ANALYZE SELECT * FROM e, p", "SHOW CREATE TABLE e"]:
        site.messages.append(str(site.client.sql(sql).to_arrow().to_pylist()))


def test_a_delta_table_is_read_with_options(site: Site, tmp_path: Path) -> None:
    import deltalake
    import pyarrow

    deltalake.write_deltalake(tmp_path, pyarrow.table({"x": [1, 2]}))
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    site.s3.objects.update({f"lake/t/{path.relative_to(tmp_path)}": path.read_bytes() for path in files})
    assert site.total("s3://lake/t", site.key_options()) == 3


def test_wrong_settings_are_explained(site: Site) -> None:
    url = site.url("s3")
    assert "storage_options has session," in site.error(url, {"session": object()})
    assert "has client_kwargs.typo," in site.error(url, {"client_kwargs": {"typo": site.s3.new_secret()}})
    assert "only for S3, GCS and Azure" in site.error(f"{site.s3.url}/t.csv", {"headers": {}})
    assert "line break" in site.error(url, site.key_options() | {"token": f"a\n{site.s3.new_secret()}"})
    error = site.error(url.replace("t.csv", ""), site.key_options() | {"secret": site.s3.new_secret()})
    assert "SignatureDoesNotMatch" in error
    assert "the client's settings" in error
    assert "s3+" not in error
    secret = site.s3.new_secret()
    site.write(".aws/config", f"[default]\ncredential_process = sh -c 'echo {secret}; echo {secret} >&2; exit 3'\n")
    assert "credential_process gave no credentials: it ended with exit status: 3" in site.error(url)
    assert "401" in site.error(site.url("gs"), {"token": site.gcs.new_secret()})
    assert "invalid_grant" in site.error(site.url("gs"), {"token": site.google_user() | {"refresh_token": secret}})
    assert "403" in site.error(site.url("az"), {"sas_token": f"sv=1&sig={site.azure.new_secret()}"})


def test_options_apply_to_a_scheme_in_capitals(site: Site) -> None:
    url = site.url("s3").replace("s3:", "S3:")
    assert scalar(site.client, f"SELECT sum(x) FROM '{url}'", storage_options=site.key_options()) == 3


@pytest.mark.parametrize("extension", ["csv", "json"])
def test_a_refused_write_reports_the_refusal(site: Site, extension: str) -> None:
    sql = f"COPY (SELECT * FROM generate_series(1, 9)) TO '{site.url('s3')}.{extension}'"
    with pytest.raises(StarlingError, match="InvalidAccessKeyId"):
        scalar(site.client, sql, storage_options=site.key_options() | {"key": "unknown"})


def test_the_region_of_a_bucket_is_followed(site: Site) -> None:
    url, options = site.url("s3"), site.key_options()
    site.s3.regions[url.split("/")[2]] = "eu-north-1"
    assert site.total(url, options) == 3
    assert scalar(site.client, f"COPY t TO '{url}.json'", storage_options=options) == 2


def test_keys_are_renewed_before_they_expire(site: Site) -> None:
    os.environ.update(site.container())
    url, site.s3.lifetime = site.url("s3"), 3
    assert site.total(url) == 3
    # The first keys stay valid, so no refusal can be the reason for new ones.
    site.s3.keys = {name: (keys, time.time() + 3600) for name, (keys, _) in site.s3.keys.items()}
    first_keys, signers = set(site.s3.keys), []
    site.s3.after_request = lambda request: signers.append(re.findall(r"=(\w+)/", request.headers["Authorization"])[0])

    def has_only_new_keys() -> bool:
        signers.clear()
        return scalar(site.client, "SELECT sum(x) FROM t") == 3 and first_keys.isdisjoint(signers)

    until(has_only_new_keys)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_refused_keys_are_reloaded_in_the_middle_of_a_query(site: Site, method: str) -> None:
    """The keys are revoked after the first range of each read, or between the start of an upload and its parts."""

    def rotate(request: Request | None = None) -> None:
        if request is None or (request.command == method and request.headers.get("Range", "bytes=0-")[6] == "0"):
            previous = list(site.s3.keys)
            os.replace(site.write(".aws/new", f"[default]\n{site.key_lines()}"), site.home / ".aws/credentials")
            for name in previous:
                site.s3.keys[name] = site.s3.keys[name][0], 0

    url, refusals = site.url("s3"), site.s3.refusals
    rotate()
    site.s3.after_request = rotate
    if method == "GET":
        site.s3.objects[url.removeprefix("s3://")] = b"x,padding\n" + (b"1," + b"p" * 1000 + b"\n") * 1500
        assert site.total(url) == 1500
    else:
        rows = "SELECT repeat('x', 1000) || value AS x FROM generate_series(1, 11000)"
        assert scalar(site.client, f"COPY ({rows}) TO '{url}'") == 11000
        assert site.s3.objects[url.removeprefix("s3://")].count(b"\n") == 11001
    assert site.s3.refusals > refusals


def test_a_login_is_exported_by_amazons_tools(site: Site) -> None:
    """By botocore from the mock portal if it is installed, and otherwise by a mock of `aws`."""
    sso = "sso_start_url = https://firm\nsso_region = us-east-1\nsso_account_id = 1\nsso_role_name = reader\n"
    site.write(".aws/config", f"[default]\n{sso}")
    token = {"accessToken": site.s3.new_token(), "expiresAt": "2099-01-01T00:00:00Z"}
    site.write(f".aws/sso/cache/{hashlib.sha1(b'https://firm').hexdigest()}.json", json.dumps(token))
    arguments = "configure export-credentials --format=process --profile=default"
    site.write("bin/aws", f"#!/bin/sh\n[ \"$*\" = '{arguments}' ] && echo '{json.dumps(site.s3.new_keys())}'\n")
    assert site.total(site.url("s3")) == 3


def test_gcs_credentials_are_found(site: Site) -> None:
    assert site.total(site.url("gs", "public")) == 3
    assert "no credentials if it has none" in site.error(site.url("gs"))
    site.gcs.has_service_account = True
    url = site.url("gs")
    assert site.total(url) == 3
    site.gcs.tokens.clear()
    assert site.total(url) == 3
    assert site.total(url, {"token": "cloud", "project": "p"}) == 3
    assert "401" in site.error(url, {"token": "anon"})
    site.gcs.has_service_account = False
    for token in [site.google_user(), Path(site.write("user.json", json.dumps(site.google_user())))]:
        assert site.total(url, {"token": token}) == 3
    site.write(".config/gcloud/application_default_credentials.json", json.dumps(site.google_user()))
    assert site.total(site.url("gs")) == 3


def test_the_key_of_a_service_account_signs_its_tokens(site: Site) -> None:
    key_file = site.write("key.pem", subprocess.check_output(["openssl", "genrsa", "2048"], text=True))

    class SignedTokens(set[str]):
        def __contains__(self, token: object) -> bool:
            message, _, signature = str(token).rpartition(".")
            expected = subprocess.check_output(
                ["openssl", "dgst", "-sha256", "-sign", key_file], input=message.encode()
            )
            return base64.urlsafe_b64encode(expected).rstrip(b"=") == signature.encode()

    key = Path(key_file).read_text()
    info = {"type": "service_account", "client_email": "reader@firm.example", "private_key_id": "1", "private_key": key}
    tokens, site.gcs.tokens = site.gcs.tokens, SignedTokens()
    try:
        assert site.total(site.url("gs"), {"token": info}) == 3
        os.environ["GOOGLE_APPLICATION_CREDENTIALS"] = site.write("account.json", json.dumps(info))
        assert site.total(site.url("gs")) == 3
    finally:
        site.gcs.tokens = tokens


def test_google_auth_resolves_other_kinds_with_packages(site: Site) -> None:
    from google.oauth2.credentials import Credentials

    federated = {
        "type": "external_account",
        "audience": "pool",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{site.gcs.url}/token",
        "credential_source": {"file": site.write("subject", site.gcs.new_token())},
    }
    os.environ["GOOGLE_APPLICATION_CREDENTIALS"] = site.write("federated.json", json.dumps(federated))
    assert site.total(site.url("gs")) == 3
    user = {name: value for name, value in site.google_user().items() if name != "type"}
    for credentials in [Credentials(None, **user), Credentials(site.gcs.new_token())]:
        assert site.total(site.url("gs"), {"token": credentials}) == 3


def test_azure_credentials_are_found(site: Site) -> None:
    azure, token = site.azure, site.azure.new_token()

    class Credential:
        async def get_token(self, scope: str) -> object:
            assert scope == "https://storage.azure.com/.default"
            return types.SimpleNamespace(token=token, expires_on=time.time() + 3600)

    for options in [
        {"account_name": "firm", "account_key": azure.key},
        {"connection_string": f"AccountName=firm;AccountKey={azure.key};BlobEndpoint={azure.url}"},
        {"sas_token": f"?sv=1&sig={azure.new_token()}"},
        {"credential": f"sv=1&sig={azure.new_token()}"},
        {"credential": Credential()},
    ]:
        assert site.total(site.url("az"), options) == 3
    url, principal = site.url("az"), {"tenant_id": "tenant", "client_id": "app", "client_secret": azure.new_token()}
    assert site.total(url, principal) == 3
    azure.tokens = {principal["client_secret"]}
    assert site.total(url.replace("az://", "abfs://firm.dfs.core.windows.net/"), principal) == 3
    assert site.total(url, principal) == 3
    azure.has_managed_identity = True
    assert site.total(site.url("az")) == 3
    os.environ["AZURE_STORAGE_ANON"] = "yes"
    assert site.total(site.url("az", "public")) == 3
    assert "access is by AZURE_STORAGE_ANON" in site.error(url)


def test_the_login_of_az_is_found(site: Site) -> None:
    os.environ["AZURE_AUTHORITY_HOST"] = site.azure.url.replace("http:", "https:")
    expiry = {"expiresOn": "2099-01-01 00:00:00.000000", "expires_on": 4070908800}
    output = json.dumps({"accessToken": site.azure.new_token(), "tokenType": "Bearer", **expiry})
    site.write("bin/az", f"#!/bin/sh\n[ \"$1 $2\" = 'account get-access-token' ] && echo '{output}'\n")
    assert site.total(site.url("az")) == 3


def test_dask_reads_with_its_own_file_system_with_packages(site: Site) -> None:
    import dask.dataframe

    frame = dask.dataframe.read_csv(site.url("s3"), storage_options=site.key_options())
    assert frame.x.sum().compute(scheduler=site.client) == 3


def test_a_later_worker_gets_the_options_under_a_new_leader(site: Site) -> None:
    assert site.total(site.url("s3"), site.key_options()) == 3
    site.client.publish_dataset(rows=site.client.sql("SELECT * FROM t").to_dask())
    site.nodes.kill("first")
    site.nodes.kill("scheduler")
    (site.home / "scheduler.log").rename(site.home / "previous.log")
    site.start_scheduler()
    ticket = site.write("ticket", issue(site.nodes, "worker"))
    os.chmod(ticket, 0o600)
    options = ["--listen", "/ip4/127.0.0.1/tcp/0", "--threads", "1", "--python", sys.executable]
    site.nodes.start("second", options, secret=Path(ticket))
    until(lambda: [worker["name"] for worker in site.client.scheduler_info()["workers"].values()] == ["second"])
    reads = []
    site.s3.after_request = reads.append
    assert scalar(site.client, "SELECT sum(x) FROM t") == 3
    assert reads
    with Client(issue(site.nodes, "client"), timeout=TIMEOUT_SECONDS) as guest:
        url = site.url("s3")
        assert (
            scalar(guest, f"COPY (SELECT * FROM '{url}') TO '{url}.parquet'", storage_options=site.key_options()) == 2
        )


def test_no_secret_is_logged_shown_or_stored(site: Site) -> None:
    """Searches what all earlier cases have left, and a task that fails on a worker."""
    url, options = site.url("s3"), site.key_options()
    assert site.total(url, options) == 3
    rows = site.client.sql("SELECT * FROM t, generate_series(1, 200000)").to_dask()
    site.client.publish_dataset(large=rows)
    del site.s3.keys[options["key"]]
    with pytest.raises(StarlingError, match="InvalidAccessKeyId") as caught:
        site.client.sql(f"COPY (SELECT * FROM generate_series(1, 9)) TO '{url}.parquet'", storage_options=options)
    texts = {"messages": "\n".join([*site.messages, str(caught.value)]).encode()}
    tasks = [f"tasks?state={state}" for state in ("memory", "erred")]
    headers = {"Authorization": f"Bearer {str(site.client.dashboard_link).partition('#token=')[2]}"}
    for route in ["overview", *tasks, "outputs", "outputs/largest", "logs", "actors", "scaling", "../../metrics"]:
        request = urllib.request.Request(urllib.parse.urljoin("http://127.0.0.1:8787/api/v1/", route), headers=headers)
        with urllib.request.urlopen(request) as response:
            texts[route] = response.read()
    texts |= {str(path.relative_to(site.home)): path.read_bytes() for path in site.home.rglob("*") if path.is_file()}
    assert b"TRACE" in texts["clients.log"]
    assert texts["recording"]
    assert any(b"large" in text for name, text in texts.items() if name.startswith("data/"))
    secrets = [*site.s3.secrets, *site.gcs.secrets, *site.azure.secrets]
    for name, text in texts.items():
        # Every secret has 32 hexadecimal digits, and may also be in a longer run of them.
        candidates = b" ".join(set(re.findall(rb"[0-9a-f]{32,}", text))).decode()
        assert not [secret for secret in secrets if secret in candidates], name
