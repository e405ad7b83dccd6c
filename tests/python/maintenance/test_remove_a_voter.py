"""Removes one of two voters while it gets heartbeats, but no new entries."""

import pytest

from support.fronts import done, report
from support.hosts import EDGE, ONE, Network, pilothouse, start, until
from support.paths import BINARY


@pytest.fixture(autouse=True)
def network():
    """Its wire can delay and drop packets."""
    return Network()


def test_a_voter_that_cannot_sign_keeps_its_vote(network):
    near, far = done("cluster", "init", EDGE, ONE).split()
    start("c1", BINARY, "controller", "run", "--home", "c1", "--invitation", near)
    network.far(start, "c2", BINARY, "controller", "run", "--home", "c2", "--invitation", far)
    until("the leader", lambda: pilothouse("cluster", "transfer", "--to", "1").returncode == 0)
    done("check", "--wait")
    removal = ["cluster", "remove", "2", "--yes", "--accept-risk", "strand-routers", "--endpoint", f"https://{EDGE}:7003"]

    network.packet_bytes_max = 300
    refused = pilothouse(*removal)
    # As the only voter, controller 1 would wait for the second signature, and publish no list again.
    assert report("cluster", "status")["voters"] == [1, 2], refused
    assert refused.returncode == 1, refused

    network.packet_bytes_max = 2048
    until("the removal", lambda: pilothouse(*removal).returncode == 0)
    print(refused.stderr)
