"""What other people's programs get from a cluster: Alertmanager, Prometheus and Chromium."""

import shutil

import pytest

from support.paths import BINARY
from support.scripts import run_script

pytestmark = [pytest.mark.long(part="peers"), pytest.mark.alone]


def test_alertmanager_gets_the_alerts_of_real_faults():
    alertmanager = shutil.which("prometheus-alertmanager")
    assert alertmanager, "install the package prometheus-alertmanager"
    run_script("alarms.py", BINARY, alertmanager)


def test_prometheus_runs_the_shipped_rules_and_queries():
    run_script("metrics.py", BINARY)


def test_dashboard_works_in_chromium():
    run_script("dashboard.py", BINARY)
