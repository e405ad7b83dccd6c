#!/usr/bin/env python3
"""Generates Go code with the command of proto/README.md. Needs protoc and its Go plugins."""

import pathlib
import subprocess
import tempfile

PROTO = pathlib.Path(__file__).resolve().parents[2] / "proto"

command = (PROTO / "README.md").read_text().split("<!-- ci: go -->\n```sh\n")[1].split("```")[0]
with tempfile.TemporaryDirectory() as temporary:
    module = pathlib.Path(temporary)
    (module / "proto").symlink_to(PROTO)
    subprocess.run(["bash", "-ec", command], cwd=module, check=True)
    for file, declaration in (
        ("routerv1/router.pb.go", "type ControllerList struct"),
        ("routerv1/router_grpc.pb.go", "func NewRouterControlClient("),
        ("enrolmentv1/enrolment.pb.go", "type JoinToken struct"),
        ("enrolmentv1/enrolment_grpc.pb.go", "func NewEnrolmentClient("),
    ):
        code = (module / file).read_text()
        assert f"\npackage {file.split('/')[0]}\n" in code, file
        assert declaration in code, file
print("ok: Go code")
