"""A mock of the Kubernetes features that the manifests use: pods, volumes, DNS names and network policies.

All objects are in one namespace. Controllers do nothing by themselves: a check calls `Kubernetes.reconcile`.
"""

from __future__ import annotations

import base64
import http.server
import os
import secrets
import shlex
import ssl
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from containers import BRIDGE_ADDRESS, Container, ContainerSpec, Engine, Mount, run, wait_until

NAMESPACE = "cluster"
Labels = Mapping[str, str]


class Pod(NamedTuple):
    container: Container
    labels: Labels
    namespace_labels: Labels | None
    """`None` in the namespace of the cluster."""


class MissingSecret(Exception):
    """A pod cannot start because a Secret that it references does not exist yet."""


def matches(selector: Any, labels: Labels) -> bool:
    assert set(selector) <= {"matchLabels"}, f"unsupported: {selector}"
    return bool(selector.get("matchLabels", {}).items() <= labels.items())


def is_peer(peer: Any, pod: Pod) -> bool:
    """True if an element of a network policy's `from` selects the pod."""
    assert set(peer) <= {"namespaceSelector", "podSelector"}, f"unsupported: {peer}"
    if "namespaceSelector" in peer:
        is_in_namespace = matches(peer["namespaceSelector"], pod.namespace_labels or {})
    else:
        is_in_namespace = pod.namespace_labels is None
    return is_in_namespace and matches(peer.get("podSelector", {}), pod.labels)


def is_parallel(stateful_set: Any) -> bool:
    return bool(stateful_set.get("podManagementPolicy") == "Parallel")


class Kubernetes:
    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.objects: dict[tuple[str, str], Any] = {}
        self.pods: dict[str, Pod] = {}
        self.claims: dict[str, Path] = {}
        self._lock = threading.RLock()
        self._api = ApiServer(self)

    def apply(self, text: str) -> None:
        for document in filter(None, yaml.safe_load_all(text)):
            key = document["kind"], document["metadata"]["name"]
            if document["kind"] == "StatefulSet" and key in self.objects:
                assert is_parallel(self.objects[key]["spec"]) == is_parallel(document["spec"]), "the field is immutable"
            self.objects[key] = document

    def set_data(self, kind: str, name: str, data: Mapping[str, str]) -> None:
        """Creates or replaces a ConfigMap or Secret."""
        if kind == "Secret":
            data = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
        self.objects[kind, name] = {"data": data}

    def read_secret(self, name: str) -> dict[str, str]:
        if ("Secret", name) not in self.objects:
            raise MissingSecret(name)
        return {key: base64.b64decode(value).decode() for key, value in self.objects["Secret", name]["data"].items()}

    def reconcile(self) -> list[str]:
        """Starts the missing pods of StatefulSets, and one pod per Deployment. Returns the pods that lack a Secret."""
        pending = []
        for names, template in self._pod_batches():
            started = []
            for name in names:
                if name not in self.pods:
                    try:
                        started.append(self.start_pod(name, template))
                    except MissingSecret:
                        pending.append(name)
            for container in started:
                self._wait_for_readiness(container, template["spec"]["containers"][0])
        return pending

    def _pod_batches(self) -> Iterator[tuple[list[str], Any]]:
        """The names of pods that start together, with their template. Each batch waits for the previous one."""
        for name, spec in self._specs("StatefulSet").items():
            names = [f"{name}-{index}" for index in range(spec["replicas"])]
            if is_parallel(spec):
                yield names, spec["template"]
            else:
                yield from (([pod], spec["template"]) for pod in names)
        deployments = self._specs("Deployment").items()
        yield from (([name], spec["template"]) for name, spec in deployments if spec.get("replicas", 1))

    def _specs(self, kind: str) -> dict[str, Any]:
        return {name: manifest["spec"] for (object_kind, name), manifest in self.objects.items() if object_kind == kind}

    def _wait_for_readiness(self, container: Container, spec: Any) -> None:
        probe = spec.get("readinessProbe")
        if probe is None:
            return
        ports = {each["name"]: each["containerPort"] for each in spec["ports"]}
        if request := probe.get("httpGet"):
            url = f"http://{container.address}:{ports[request['port']]}{request['path']}"
            command = ["curl", "--fail", "--silent", "--max-time", "5", url]
        else:
            command = ["bash", "-c", f": </dev/tcp/{container.address}/{ports[probe['tcpSocket']['port']]}"]

        def is_ready() -> bool:
            assert not container.has_exited(), f"{container.spec.name} has exited"
            return container.attempt(*command).returncode == 0

        wait_until(f"{container.spec.name} is ready", is_ready)

    def start_pod(self, name: str, template: Any) -> Container:
        container = self.create_pod(name, template)
        container.start(self.command_of(template))
        return container

    def command_of(self, template: Any) -> list[str]:
        [spec] = template["spec"]["containers"]
        return [*spec.get("command", self.engine.image.entrypoint), *spec.get("args", [])]

    def create_pod(self, name: str, template: Any, namespace_labels: Labels | None = None) -> Container:
        """Creates a pod without starting its command."""
        pod = template["spec"]
        [spec] = pod["containers"]
        security = pod["securityContext"]
        volumes = {each["name"]: self._make_volume(each, security["fsGroup"]) for each in pod["volumes"]}
        mounts = [
            Mount(
                volumes.get(each["name"]) or self._claim(f"{each['name']}-{name}", security["fsGroup"]),
                each["mountPath"],
                each.get("readOnly", False),
            )
            for each in spec["volumeMounts"]
        ]
        environment = {each["name"]: self._env_value(each) for each in spec.get("env", [])}
        if pod.get("automountServiceAccountToken", True):
            mounts.append(Mount(self._api.account, "/var/run/secrets/kubernetes.io/serviceaccount", True))
            environment |= self._api.environment
        user = f"{security['runAsUser']}:{security['runAsGroup']}"
        is_read_only = spec["securityContext"]["readOnlyRootFilesystem"]
        container_spec = ContainerSpec(name, user, self.engine.image.workdir, environment, mounts, is_read_only)
        with self._lock:
            container = Container(self.engine, container_spec)
            self.pods[name] = Pod(container, template["metadata"]["labels"], namespace_labels)
            self._update_network()
        return container

    def delete_pods(self, *names: str) -> None:
        for name in names:
            with self._lock:
                pod = self.pods.pop(name, None)
            if pod:
                pod.container.remove()

    def _env_value(self, variable: Any) -> str:
        if "value" in variable:
            return str(variable["value"])
        reference = variable["valueFrom"]["secretKeyRef"]
        return self.read_secret(reference["name"])[reference["key"]]

    def _claim(self, name: str, group: int) -> Path:
        if name not in self.claims:
            self.claims[name] = self._make_volume({"emptyDir": {}}, group)
        return self.claims[name]

    def _make_volume(self, volume: Any, group: int) -> Path:
        source, files = {}, {}
        if source := volume.get("secret"):
            files = self.read_secret(source["secretName"])
        elif source := volume.get("configMap"):
            files = self.objects["ConfigMap", source["name"]]["data"]
        folder = self.engine.make_folder()
        os.chown(folder, 0, group)
        folder.chmod(0o2775)
        for item in (source or {}).get("items", [{"key": key, "path": key} for key in files]):
            (folder / item["path"]).write_text(files[item["key"]])
            (folder / item["path"]).chmod(source.get("defaultMode", 0o644))
        return folder

    def _update_network(self) -> None:
        local = {name: pod for name, pod in self.pods.items() if pod.namespace_labels is None}
        self.engine.set_names(
            [
                (host, pod.container.address)
                for service, spec in self._specs("Service").items()
                for name, pod in local.items()
                if matches({"matchLabels": spec["selector"]}, pod.labels)
                for host in (service, f"{service}.{NAMESPACE}", f"{name}.{service}")
            ]
        )
        for pod in local.values():
            run("ip", "netns", "exec", pod.container.network, "nft", "--file", "-", stdin=self._firewall(pod))

    def _firewall(self, pod: Pod) -> str:
        """The network policies of a pod as rules for nftables."""
        policies = [
            candidate
            for candidate in self._specs("NetworkPolicy").values()
            if matches(candidate["podSelector"], pod.labels)
        ]
        accept_rules = [
            f"ip saddr {other.container.address} tcp dport {port['port']} accept"
            for policy in policies
            for rule in policy["ingress"]
            for other in self.pods.values()
            if any(is_peer(peer, other) for peer in rule["from"])
            for port in rule["ports"]
        ]
        reject_rules = ["tcp flags & (syn | ack) == syn reject with tcp reset"] if policies else []
        rules = "\n".join(["type filter hook input priority 0", "iif lo accept", *accept_rules, *reject_rules])
        return f"flush ruleset\ntable inet policies {{\nchain input {{\n{rules}\n}}\n}}\n"

    def run_with_kubectl(self, *command: str | Path) -> None:
        """Runs a script with a `kubectl` that has `exec` for the first scheduler, and `apply` for standard input."""
        folder = self.engine.make_folder()
        enter = shlex.join(self.pods["starling-0"].container.enter())
        (folder / "kubectl").write_text(f"""#!/bin/sh
case "$*" in
    "exec starling-0 -- "*) shift 3; exec {enter} "$@" </dev/null ;;
    "exec --stdin starling-0 -- "*) shift 4; exec {enter} "$@" ;;
    "apply "*" -f -") {{ echo ---; cat; }} >>{shlex.quote(str(folder))}/applied ;;
    *) echo "unsupported: kubectl $*" >&2; exit 2 ;;
esac
""")
        (folder / "kubectl").chmod(0o755)
        run(*command, environment={"PATH": f"{folder}:{os.environ['PATH']}"})
        self.apply((folder / "applied").read_text())


class ApiServer(http.server.ThreadingHTTPServer):
    """Creates and deletes pods for the holder of a service account's token."""

    def __init__(self, kubernetes: Kubernetes) -> None:
        super().__init__((BRIDGE_ADDRESS, 0), ApiHandler)
        self.kubernetes = kubernetes
        self.token = secrets.token_hex()
        self.environment = {"KUBERNETES_SERVICE_HOST": BRIDGE_ADDRESS, "KUBERNETES_SERVICE_PORT": str(self.server_port)}
        self.account = kubernetes.engine.make_folder()
        (self.account / "token").write_text(self.token)
        (self.account / "namespace").write_text(NAMESPACE)
        certificate, key = self.account / "ca.crt", kubernetes.engine.make_folder() / "key"
        subject = ("-subj", "/CN=api", "-addext", f"subjectAltName=IP:{BRIDGE_ADDRESS}")
        run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", *subject, "-keyout", key, "-out", certificate)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class ApiHandler(http.server.BaseHTTPRequestHandler):
    server: ApiServer

    def do_POST(self) -> None:
        assert self._resource() == ""
        pod = yaml.safe_load(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.kubernetes.start_pod(pod["metadata"]["name"], pod)
        self._respond(201)

    def do_DELETE(self) -> None:
        self.server.kubernetes.delete_pods(self._resource().removeprefix("/"))
        self._respond(200)

    def _resource(self) -> str:
        """Returns the request path relative to the pods endpoint."""
        pods = f"/api/v1/namespaces/{NAMESPACE}/pods"
        assert self.headers["Authorization"] == f"Bearer {self.server.token}"
        assert self.path.startswith(pods)
        return self.path.removeprefix(pods)

    def _respond(self, status: int) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", "0")
        self.end_headers()
