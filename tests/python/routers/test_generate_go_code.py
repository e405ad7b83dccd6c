"""Generates Go code with the command of proto/README.md. Needs protoc and its Go plugins."""

import pathlib
import subprocess

import pytest

from support.paths import ROOT


@pytest.mark.long(part="peers")
def test_command_of_the_manual_generates_go_code():
    command = (ROOT / "proto/README.md").read_text().split("<!-- ci: go -->\n```sh\n")[1].split("```")[0]
    pathlib.Path("proto").symlink_to(ROOT / "proto")
    subprocess.run(["bash", "-ec", command], check=True)
    for file, declaration in (
        ("routerv1/router.pb.go", "type ControllerList struct"),
        ("routerv1/router_grpc.pb.go", "func NewRouterControlClient("),
        ("enrolmentv1/enrolment.pb.go", "type JoinToken struct"),
        ("enrolmentv1/enrolment_grpc.pb.go", "func NewEnrolmentClient("),
    ):
        code = pathlib.Path(file).read_text()
        assert f"\npackage {file.split('/')[0]}\n" in code, file
        assert declaration in code, file
