#!/usr/bin/env python3
"""two_voters.py BINARY: removes one of two voters while it gets heartbeats, but no new entries."""

import hosts
from fronts import done, report
from hosts import BINARY, EDGE, ONE, pilothouse, start, until


def a_voter_that_cannot_sign_keeps_its_vote(network):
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
    return refused.stderr


if __name__ == "__main__":
    hosts.main({"a_voter_that_cannot_sign_keeps_its_vote": a_voter_that_cannot_sign_keeps_its_vote})
