"""Backups go on beside a copy that hangs, on a full disk, and in a job that runs as another user."""

import datetime
import os
import pathlib
import shutil

from support.accidents import await_backup_with, backups
from support.fleet_on_hosts import Fleet, said
from support.fronts import done, report
from support.hosts import sh, until
from support.paths import BINARY

MIB = 1024 * 1024


def add_earlier_days(folder, count):
    """Copies the first backup to the names of earlier days. Returns the copies, oldest first."""
    first = until("the first backup", lambda: backups(folder))[0]
    today = datetime.date.fromisoformat(first.name.rsplit("-", 1)[1][:8])
    days = [today - datetime.timedelta(days) for days in range(count, 0, -1)]
    return [shutil.copy(first, first.with_name(first.name.replace(f"{today:%Y%m%d}T", f"{day:%Y%m%d}T"))) for day in days]


def ban_and_await_backup(folder, name):
    done("routers", "ban", name)
    await_backup_with(folder, name)


def fill(folder, leaving_bytes=0):
    space = os.statvfs(folder)
    sh(f"fallocate -l {space.f_bavail * space.f_frsize - leaving_bytes} {folder}/other")


def fleet_with_a_disk_for_backups(network, size):
    folder = pathlib.Path("disk").absolute()
    sh(f"mkdir {folder} && mount -t tmpfs -o size={size} tmpfs {folder}")
    return Fleet(network, [1], flags=f"--set backup.dir={folder}"), folder


def test_job_of_root_saves_as_another_user(network):
    Fleet(network, [1])
    sh(f"cp -a .config/pilothouse job && cp {BINARY} job/ && chown -R nobody job && chmod 711 .")
    as_nobody = "setpriv --reuid=nobody --regid=nogroup --clear-groups job/pilothouse"
    sh(f"umask 022; {as_nobody} snapshot save - --config job/client.toml > daily.snapshot")
    done("snapshot", "verify", "daily.snapshot")
    assert sh(f"umask 022; {as_nobody} token create --id a --config job/client.toml > token; cat token").startswith("pht1_")


def test_change_deletes_no_earlier_day(network):
    folder = Fleet(network, [1]).home(1) / "backups"
    earlier = add_earlier_days(folder, 13)
    for name in "first-thief", "second-thief":
        ban_and_await_backup(folder, name)
    assert set(earlier) < set(backups(folder))


def test_copy_that_hangs_holds_up_no_backup(network):
    pathlib.Path("copy.sh").write_text('touch began; until [ -e thawed ]; do sleep 0.1; done; cp "$SNAPSHOT_FILE" remote/')
    os.mkdir("remote")
    fleet = Fleet(network, [1], flags="--set 'backup.after_save=sh copy.sh' --set backup.keep=1")
    folder = fleet.home(1) / "backups"
    until("the copy begins", pathlib.Path("began").exists)
    (in_use,) = backups(folder)
    ban_and_await_backup(folder, "thief")
    pathlib.Path("thawed").touch()
    await_backup_with(pathlib.Path("remote"), "thief")
    assert backups(pathlib.Path("remote"))[0].name == in_use.name


def test_backups_that_fill_their_disk_make_room_for_the_next(network):
    _, folder = fleet_with_a_disk_for_backups(network, "40k")
    oldest, *later = add_earlier_days(folder, 7)
    fill(folder)
    ban_and_await_backup(folder, "thief")
    assert not oldest.exists() and all(file.exists() for file in later)


def test_disk_that_another_program_fills_costs_no_earlier_day(network):
    _, folder = fleet_with_a_disk_for_backups(network, "1m")
    earlier = add_earlier_days(folder, 7)
    fill(folder)
    done("routers", "ban", "thief")
    until("the warning", lambda: "backup_failed" in said("check"))
    assert set(earlier) < set(backups(folder))
    (folder / "other").unlink()
    await_backup_with(folder, "thief")


def test_refused_backup_writes_nothing_to_the_disk_of_the_log(network):
    sh("mkdir host-1 && mount -t tmpfs -o size=512m tmpfs host-1")
    fleet = Fleet(network, [1])
    until("the first backup", lambda: backups(fleet.home(1) / "backups"))
    fill("host-1", leaving_bytes=150 * MIB)
    folders = [fleet.home(1) / "data/snapshots", fleet.home(1) / "backups"]
    changed_at = [folder.stat().st_mtime_ns for folder in folders]
    done("routers", "ban", "thief")
    until("the warning", lambda: "backup_failed" in said("check"))
    assert [folder.stat().st_mtime_ns for folder in folders] == changed_at
    done("token", "create", "--id=edge-1", "--out=token")
    done("router", "enroll", "--token-file=token", "--home=edge-1")
    assert "edge-1" in [router["id"] for router in report("routers", "list")["routers"]]
