"""When each end-to-end script runs, and how. conftest.py turns the rows into tests, and .ci/run into its stages.

A new script needs a row here. An ordinary `test_*.py` does not.
"""

from typing import NamedTuple


class Suite(NamedTuple):
    marker: str
    script: str
    # What follows the binary. `{older}` is the last release, `{release_0_5}` that of 0.5, and `{target}` Cargo's folder.
    arguments: str = ""
    # It takes only the cases with one of these words in their names.
    only: tuple[str, ...] = ("",)
    # A script that `hosts.main` cannot list is one test.
    is_one_test: bool = False
    # A script of .ci that prepares its environment, and then starts it.
    launcher: str = ""
    # False for a script that builds its own binary, or needs none.
    takes_binary: bool = True
    # It mostly waits, so the gate runs it beside the other scripts.
    is_beside: bool = False


DEMOS = "three-node own-router empty-list liar partition grow lost-volume disaster rolling-upgrade"
SUITES = [
    # The gate starts its scripts in this order.
    Suite("gate", "forwarder", is_beside=True),
    Suite("gate", "two_voters", is_beside=True),
    Suite("gate", "poor_hosts", only=("read_only",), is_beside=True),
    Suite("gate", "logs", is_beside=True),
    Suite("gate", "autoscaling", is_beside=True),
    Suite("gate", "templates"),
    Suite("gate", "data_planes", "--short", is_one_test=True),
    Suite("gate", "tutorial"),
    Suite("gate", "changes"),
    Suite("gate", "applications", "--short"),
    Suite("gate", "primaries"),
    Suite("gate", "planned"),
    Suite("gate", "waits"),
    Suite("gate", "balancing"),
    Suite("gate", "first_hour"),
    Suite("gate", "first_start"),
    Suite("gate", "views"),
    Suite("gate", "evidence"),
    Suite("gate", "problems"),
    Suite("gate", "writers"),
    Suite("gate", "standbys"),
    Suite("gate", "outages"),
    Suite("gate", "mistakes"),
    Suite("gate", "copies"),
    Suite("gate", "recovery"),
    Suite("gate", "defaults"),
    Suite("gate", "registry", is_one_test=True, launcher="registry.sh"),
    Suite("gate", "window", "--older={older}"),
    Suite("gate", "releases", "--older={older}"),
    Suite("release", "alarms", is_one_test=True, launcher="alertmanager.sh"),
    Suite("release", "applications"),
    Suite("release", "autoscaling", "--long", only=("member_is_down", "not_lost")),
    Suite("release", "balancing", "--long --older={older}"),
    Suite("release", "changes", "--long"),
    # This also runs golden.py, check.py, grpc_clients.py and grpc_by_hand.py, which need the same packages.
    Suite("release", "conformance", is_one_test=True, launcher="python.sh"),
    Suite("release", "copies", "--long --older={older}"),
    Suite("release", "dashboard", is_one_test=True),
    Suite("release", "data_planes", is_one_test=True),
    Suite("release", "day_two"),
    Suite("release", "evidence", "--long --older={older}"),
    Suite("release", "examples", is_one_test=True, launcher="examples.sh"),
    Suite("release", "failover", is_one_test=True),
    Suite("release", "forwarder", "--long", only=("long_link",)),
    Suite("release", "go_code", is_one_test=True, takes_binary=False),
    Suite("release", "metrics", is_one_test=True),
    Suite("release", "mistakes", "--long --older={older}"),
    Suite("release", "outages", "--long"),
    Suite("release", "own_routers", "--long", is_one_test=True, launcher="own-routers.sh"),
    Suite("release", "primaries", "--older={older}"),
    Suite("release", "problems", "--older={older}", only=("cannot",)),
    Suite("release", "recipes"),
    Suite("release", "recovery", "--python-routers", is_one_test=True, launcher="recovery.sh"),
    Suite("release", "registry", "--long", is_one_test=True, launcher="registry.sh"),
    Suite("release", "releases", "--long --older={older}"),
    Suite("release", "standbys", "--long --older={older}"),
    Suite("release", "upgrade", "--long --older={older}"),
    Suite("release", "views", "--long"),
    Suite("release", "window", "--long --older={older}"),
    Suite("release", "writers", "--older={older}", only=("any_leader",)),
    # This first builds the image, and runs the demos and docker_run.py with it.
    Suite("weekly", "compose", DEMOS, is_one_test=True, launcher="docker.sh"),
    Suite("weekly", "containers", is_one_test=True),
    Suite("weekly", "five_years", "{release_0_5}", is_one_test=True),
    Suite("weekly", "forwarder", "--long", only=("outlasts_silence", "outlasts_peers")),
    Suite("weekly", "left_alone", is_one_test=True),
    Suite("weekly", "machines", "machines.py", is_one_test=True, launcher="hosts.sh"),
    Suite("weekly", "platforms", "--target={target}"),
    Suite("weekly", "playbook", "playbook.py", is_one_test=True, launcher="hosts.sh"),
    Suite("weekly", "poor_hosts", only=("traffic",)),
    Suite("weekly", "random_drains"),
    Suite("weekly", "soak", "1 2 3 4 5 6 --logs={target}/soak"),
]

if __name__ == "__main__":
    for suite in SUITES:
        if suite.marker == "gate":
            print("beside" if suite.is_beside else "stage", suite.script)
