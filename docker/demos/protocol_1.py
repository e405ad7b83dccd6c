"""protocol_1.py ROUTER.TOML: an old router. It knows only protocol 1, whose list is a plain row of addresses."""

import os
import sys
import time
import tomllib
from pathlib import Path

import grpc
import router_pb2 as pb
from router_pb2_grpc import RouterControlStub

TIMEOUT_S = 5.0
# The certificate of every controller has the name `localhost`.
CHANNEL_OPTIONS = [("grpc.ssl_target_name_override", "localhost"), ("grpc.enable_http_proxy", 0)]


class OldRouter:
    def __init__(self, router_id: str) -> None:
        # A request without a range of protocols asks for protocol 1.
        self.registration = pb.RegisterRequest(router_id=router_id, software_version="protocol-1", boot_id=os.urandom(16), sequence=1)
        self.held = pb.FlatList()

    def follow(self, controller: RouterControlStub) -> None:
        """Prints each newer list of this controller, until the stream ends."""
        is_registered = False
        for update in controller.Watch(pb.WatchRequest(router_id=self.registration.router_id)):
            if update.protocol != 1:
                return
            offered = pb.FlatList.FromString(update.list)
            if offered.addresses and offered.index > self.held.index:
                self.held = offered
                print(f"protocol 1, index {offered.index}: {' '.join(offered.addresses)}", flush=True)
            if not is_registered:
                controller.Register(self.registration, timeout=TIMEOUT_S)
                is_registered = True


def main() -> None:
    config = tomllib.loads(Path(sys.argv[1]).read_text())
    files = [Path(config["tls"]["dir"], name) for name in ("ca-controllers.pem", "key.pem", "certificate.pem")]
    credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
    router = OldRouter(config["id"])
    while True:
        for address in dict.fromkeys([*router.held.addresses, *config["seeds"]]):
            with grpc.secure_channel(address.removeprefix("https://"), credentials, CHANNEL_OPTIONS) as channel:
                try:
                    router.follow(RouterControlStub(channel))
                except grpc.RpcError as error:
                    print(f"no stream from {address}: {error.details()}", flush=True)
            time.sleep(0.5)


if __name__ == "__main__":
    main()
