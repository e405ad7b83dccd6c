import functools

import pytest

from support.screens import compare_screens


@pytest.fixture(params=["terminal", pytest.param("dashboard", marks=pytest.mark.long(part="applications"))])
def assert_screens(request):
    """Compares the screens of the commands with a file. A long test then also looks at the dashboard in Chromium."""
    return functools.partial(compare_screens, with_dashboard=request.param == "dashboard")
