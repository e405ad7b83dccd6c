"""An operator's settings mean the same wherever their folder is, and wherever a command runs."""

import os
import pathlib

from support.fleet_on_hosts import Fleet
from support.fronts import done
from support.hosts import pilothouse
from support.servers import host

OWN = pathlib.Path(".config/pilothouse")


def test_folder_works_under_another_path(network):
    Fleet(network, [1])
    OWN.rename("moved")
    done("token", "list", "--config=moved/client.toml")
    done("cluster", "init", host(2))
    done("token", "list", "--config=moved/client.toml")


def test_only_a_flag_or_the_file_chooses_another_certificate(network):
    Fleet(network, [1])
    for name in "bob", "eve":
        done("pki", "operator", name, "--out", name)
    done("admins", "ban", "eve")
    settings = pathlib.Path("bob/client.toml").absolute()
    os.chdir("eve")
    done("token", "list", f"--config={settings}")
    assert "banned" in pilothouse("token", "list", f"--config={settings}", "--tls-dir=tls").stderr
    settings.write_text(settings.read_text().replace('"tls"', f'"{os.path.abspath("tls")}"'))
    assert "banned" in pilothouse("token", "list", f"--config={settings}").stderr


def test_invitation_leaves_included_endpoints_in_effect(network):
    Fleet(network, [1])
    (OWN / "shared.toml").write_text(f'endpoints = ["https://{host(1)}:7003"]\n')
    (OWN / "client.toml").write_text('include = "shared.toml"\ntls.dir = "tls"\n')
    answer = pilothouse("cluster", "invite", host(2), "--out=next")
    assert answer.returncode == 0 and f"https://{host(2)}:7003" in answer.stderr, answer
    done("token", "list", "--timeout=5")
