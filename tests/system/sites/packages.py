"""Installs, uses, upgrades and removes the Debian packages in a container without a network.

Each part runs the script with its name in package_checks/.
"""

import shutil
from pathlib import Path

from harness.container import Container
from harness.failure import eventually
from harness.manual import Manual
from harness.site import REPOSITORY, Site, say, shell

CHECK_TIMEOUT_S = 600


def build(site: Site, _: Manual) -> Container:
    machine = Container(site, "trial", {})
    out = machine.file("/out")
    shutil.copytree(Path(__file__).parent / "package_checks", out)
    shell(
        f"install {REPOSITORY}/scripts/lib/trial-threads.sh {out}/threads\n"
        f"install -D -t {out}/old {site.debian}/*.deb\n"
        f"cp -r {site.debian}/new {site.debian}/repository {out}"
    )
    machine.boot()
    eventually(lambda: machine.run("systemd-run --wait true"))
    return machine


def check(machine: Container, name: str) -> None:
    # Unlike a command that enters from outside, a unit has only the container's capabilities.
    job = machine.start(f"systemd-run --quiet --pipe --uid=root bash -c '. /out/common.sh; . /out/{name}.sh' 2>&1 | cat")
    for line in job.finish(timeout_s=CHECK_TIMEOUT_S).splitlines():
        if line.startswith("-- "):
            say(line.replace("--", " ", 1))


def install(machine: Container) -> None:
    check(machine, "install")


def confinement(machine: Container) -> None:
    check(machine, "confinement")


def doctor(machine: Container) -> None:
    check(machine, "doctor")


def upgrade(machine: Container) -> None:
    check(machine, "upgrade")


def shards(machine: Container) -> None:
    check(machine, "shards")


def replace(machine: Container) -> None:
    check(machine, "replace")


PARTS = [install, confinement, doctor, upgrade, shards, replace]
NEEDS = {confinement: [install], doctor: [install], upgrade: [install], shards: [upgrade]}
