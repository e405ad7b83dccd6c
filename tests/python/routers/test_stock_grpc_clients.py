"""Calls every gRPC port of a controller with two stock clients, grpcio and grpcurl, over mutual TLS."""

import base64
import importlib
import json
import re
import subprocess

import grpc
import pytest
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import proto_reflection_descriptor_database as reflection

from router import SERVER_NAME
from support.harness import SOON_S, SecureCluster, run, wait_for
from support.paths import BINARY, PROTO

ROUTER, ENROLMENT = "pilothouse.router.v1.RouterControl", "pilothouse.enrolment.v1.Enrolment"
ADMIN, PEER = "pilothouse.admin.v1.Admin", "pilothouse.peer.v1.RaftPeer"
HEALTH = health_pb2.DESCRIPTOR.services_by_name["Health"].full_name
# The deadline of calls that are meant to reach it.
SHORT_S = 3


class WithSockets(SecureCluster):
    def start(self, place, bootstrap):
        super().start(place, f'{bootstrap}\nadmin_socket = "{self.folder}/{place}.sock"')


class Grpcio:
    """A client of one port. `tls` is the directory of its certificate; the socket needs none."""

    def __init__(self, target, tls=None):
        options = [("grpc.enable_http_proxy", 0), ("grpc.default_authority", SERVER_NAME)]
        if tls:
            files = [(tls / name).read_bytes() for name in ("ca-controllers.pem", "key.pem", "certificate.pem")]
            self.channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(*files), options)
        else:
            self.channel = grpc.insecure_channel(target, options)

    def services(self):
        return set(reflection.ProtoReflectionDescriptorDatabase(self.channel).get_services())

    def call(self, path, within_s=SOON_S, **fields):
        """Returns the status, the reason of a refusal, and the responses as JSON values."""
        method = descriptor_pool.Default().FindMethodByName(path.replace("/", "."))
        request, response = map(message_factory.GetMessageClass, (method.input_type, method.output_type))
        kind = self.channel.unary_stream if method.server_streaming else self.channel.unary_unary
        stub, responses = kind(f"/{path}", request.SerializeToString, response.FromString), []
        try:
            answer = stub(json_format.ParseDict(fields, request()), timeout=within_s)
            for message in answer if method.server_streaming else [answer]:
                responses.append(json_format.MessageToDict(message))
        except grpc.RpcError as error:
            return error.code().name, dict(error.trailing_metadata()).get("pilothouse-reason"), responses
        return "OK", None, responses


class Grpcurl:
    """The same with grpcurl. It learns the messages by reflection, unless `options` name the files."""

    def __init__(self, target, tls=None):
        self.target, self.options = target, ["-plaintext"]
        if tls:
            self.options = ["-cacert", tls / "ca-controllers.pem", "-key", tls / "key.pem", "-cert", tls / "certificate.pem"]
            self.options += ["-servername", SERVER_NAME]

    def run(self, options, verb):
        command = ["grpcurl", *self.options, *options, self.target, verb]
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=2 * SOON_S)

    def services(self):
        return set(self.run([], "list").stdout.split())

    def call(self, path, within_s=SOON_S, **fields):
        # The peer port has no reflection.
        files = ["-import-path", PROTO.parent, "-proto", "peer.proto"] if path.startswith(PEER) else []
        done = self.run([*files, "-v", "-max-time", str(within_s), "-d", json.dumps(fields)], path)
        if done.stderr.startswith("Failed to dial"):
            return "UNAVAILABLE", None, []
        # It exits with 64 plus the status.
        codes = {64 + code.value[0]: code.name for code in grpc.StatusCode} | {0: "OK"}
        reason = re.search(r"^pilothouse-reason: (\w+)$", done.stdout, re.MULTILINE)
        responses = [json.JSONDecoder().raw_decode(part)[0] for part in done.stdout.split("Response contents:\n")[1:]]
        return codes.get(done.returncode, done.stderr), reason and reason[1], responses


def same(seen, expected):
    assert seen == expected, f"expected {expected}, got {seen}"


def responses(client, path, ends="OK", **fields):
    code, reason, received = client.call(path, **fields)
    assert code == ends and received, (path, code, reason, received)
    return received


def check_services(client, health):
    same(client.services(), {HEALTH, *health})
    expected = {name: ("OK", None, [{"status": status}]) for name, status in {"": "SERVING", **health}.items()}

    def reported():
        seen = {name: client.call(f"{HEALTH}/Check", service=name) for name in expected}
        return seen == expected, seen

    wait_for(f"the health is {expected}", reported)
    same(client.call(f"{HEALTH}/Check", service="unknown"), ("NOT_FOUND", None, []))


def check(cluster, _routers):
    port = {name: f"127.0.0.1:{number}" for name, number in cluster.ports[0].items()}
    admin, controller = cluster.folder / "admin-alice-tls", cluster.folder / "controller-2-tls"
    viewer = cluster.certified("viewer", "bob")
    for kind in (Grpcio, Grpcurl):
        name = kind.__name__.lower()
        client = kind(port["router"], router := cluster.certified("router", name))
        # These controllers have no key that issues certificates to routers.
        check_services(client, {ROUTER: "SERVING", ENROLMENT: "NOT_SERVING"})
        registration = {"router_id": name, "software_version": name, "boot_id": "AQIDBAUGBwgJCgsMDQ4PEA==", "sequence": 1}
        same(responses(client, f"{ROUTER}/Register", **registration)[0]["effect"], "EFFECT_NEW")
        update = responses(client, f"{ROUTER}/Watch", "DEADLINE_EXCEEDED", within_s=SHORT_S)[-1]
        assert all(cluster.address(place).encode() in base64.b64decode(update["list"]) for place in range(3)), update
        same(kind(port["router"], admin).call(f"{ROUTER}/Watch"), ("PERMISSION_DENIED", "wrong_role", []))

        for client in (kind(port["admin"], admin), kind(f"unix://{cluster.folder}/0.sock")):
            check_services(client, {ADMIN: "SERVING"})
            assert name in [one["id"] for one in responses(client, f"{ADMIN}/ListRouters")[0]["routers"]]
            assert responses(client, f"{ADMIN}/Events", "DEADLINE_EXCEEDED", within_s=SHORT_S, follow=True)[0]["events"]
            same(client.call(f"{ADMIN}/Transfer", to=99), ("FAILED_PRECONDITION", "transfer_failed", []))
        same(kind(port["admin"], viewer).call(f"{ADMIN}/Transfer"), ("PERMISSION_DENIED", "wrong_role", []))

        for other in (admin, router):
            same(kind(port["peer"], other).call(f"{PEER}/Identify", within_s=SHORT_S), ("UNAVAILABLE", None, []))
        same(responses(kind(port["peer"], controller), f"{PEER}/Identify")[0]["name"], "controller-1")
        print(f"{name} works with the router port, the admin port, the admin socket and the peer port")


@pytest.mark.long(part="peers")
def test_stock_clients_call_every_port():
    # An import makes the messages of a file known to grpcio.
    for stem in "router", "admin", "store", "peer":
        importlib.import_module(f"{stem}_pb2")
    run(WithSockets, check, BINARY)
