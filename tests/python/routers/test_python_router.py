"""The router in Python, which shares no code with the product."""

import pytest

from support.paths import BINARY
from support.scripts import run_script


# Its controllers have the default election timeouts, which a busy machine exceeds.
@pytest.mark.alone
@pytest.mark.gate
def test_old_and_new_protocol_register_and_fail_over():
    run_script("check.py", BINARY)


@pytest.mark.long(part="peers")
def test_router_passes_the_conformance_suite():
    run_script("conformance.py", BINARY)


@pytest.mark.long(part="peers")
def test_router_agrees_with_the_golden_files():
    run_script("golden.py")
