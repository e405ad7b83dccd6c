"""Where the sources and the builds are. Each test runs in a folder of its own, so all paths are absolute."""

import os
import pathlib

ROOT = pathlib.Path(__file__).resolve().parents[3]
PROTO = ROOT / "proto/router.proto"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BINARY = str(ROOT / os.environ.get("PILOTHOUSE", TARGET / "debug/pilothouse"))
# The previous release. `.ci/compat.sh newest` compiles it.
OLDER = str(TARGET / "compat/newest/pilothouse")
# The Python code that .ci/pytest generates from the .proto files.
STUBS = TARGET / "pytest/stubs"
