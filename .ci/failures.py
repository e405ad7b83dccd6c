#!/usr/bin/env python3
"""failures.py LOG: prints one line for each test that failed in the output of a stage, with the test's first error."""

import pathlib
import re
import sys

ERROR_CHARACTERS_MAX = 400
UNFINISHED = "it was still running"
# The message of a panic ends where its backtrace, or the output of another test, begins.
PANIC = re.compile(
    r"thread '(?P<thread>[^'\n]*)'(?: \(\d+\))? panicked at (?P<error>.*?)"
    r"(?=^stack backtrace:|^note: run with|^thread '|^test |^---- |^failures:|\Z)",
    re.MULTILINE | re.DOTALL,
)


def find(pattern: str, log: str) -> list[str]:
    return re.findall(pattern, log, re.MULTILINE)


def first_rust_error(test: str, log: str) -> str:
    captured = find(rf"^---- {re.escape(test)} stdout ----\n([\s\S]*?)(?=^---- |^failures:|\Z)", log)
    if captured:
        # The first panic may be in another thread than that of the test.
        first = PANIC.search(captured[0])
        return first["error"] if first else captured[0].strip().rpartition("\n")[2]
    for panic in PANIC.finditer(log):
        if panic["thread"] == test:
            return panic["error"]
    return "the output has no panic of this test: run it alone"


def rust_failures(log: str) -> dict[str, str]:
    failed = find(r"^test (\S+)(?: - should panic)? \.\.\. FAILED", log)
    # With `--nocapture`, other output can break those lines, but not the list at the end.
    for listed in find(r"^failures:\n((?:    \S+\n)+)", log):
        failed += listed.split()
    errors = {test: first_rust_error(test, log) for test in failed}
    since_last_result = log.rpartition("\ntest result: ")[2]
    ended = find(r"^test (\S+)(?: - should panic)? \.\.\. ", since_last_result)
    for test in find(r"^test (\S+) has been running for over", since_last_result):
        if test not in ended:
            errors[test] = UNFINISHED
    return errors


def python_failures(log: str) -> dict[str, str]:
    # tests/python/conftest.py prints these lines.
    errors = dict(re.findall(r"^first error of (.*)\t(.*)", log, re.MULTILINE))
    # pytest names a test when it begins, and again when it ends.
    ended = find(r"^\[gw\d+\] .* (\S+\.py::\S+) $", log)
    for test in find(r"^(\S+\.py::\S+) $", log):
        if test not in ended:
            errors[test] = UNFINISHED
    return errors


def failures(log: str) -> dict[str, str]:
    errors = rust_failures(log) | python_failures(log)
    patterns = [
        # A Rust program that runs one test at a time names a test when it begins.
        r"^test (?P<test>\S+) \.\.\. (?P<error>)\Z",
        r"^(?P<test>seed \d+) FAILED: (?P<error>.*)",
        r"^ +process didn't exit successfully: `(?P<test>[^` ]+).*` \((?P<error>signal: .*)\)",
        # The compiler and Clippy.
        r"^error(?:\[\w+\])?: (?P<error>.*)\n +--> (?P<test>\S+)",
    ]
    for pattern in patterns:
        for found in re.finditer(pattern, log, re.MULTILINE):
            errors.setdefault(found["test"], found["error"] or UNFINISHED)
    return errors


def main() -> None:
    log = pathlib.Path(sys.argv[1]).read_text(errors="replace")
    for test, error in failures(log).items():
        on_one_line = " ".join(error.split())
        print(f"==> FAILED:   {test}: {on_one_line[:ERROR_CHARACTERS_MAX]}")


if __name__ == "__main__":
    main()
