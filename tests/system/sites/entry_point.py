"""Runs three members with the example container's entry point, and only the capabilities that the manual gives it."""

import os
import re
import signal
import subprocess
from pathlib import Path

from generated import (
    CLIENT,
    COMMON,
    MEMBER_PORTS,
    TARGET_PORTS,
    connect,
    generate,
    make_owner,
)
from harness.container import Container
from harness.failure import eventually, expect
from harness.manual import Manual
from harness.site import REPOSITORY, Machine, Site, shell


def denied_capabilities() -> str:
    lists = re.findall(r"--cap-add=\{([^}]*)", (REPOSITORY / "docs/install.md").read_text())
    expect(lists, "install.md names no capabilities")
    granted = ",".join(lists).upper().split(",")
    known = subprocess.check_output(["setpriv", "--list-caps"], text=True).upper().split()
    return ",".join(f"CAP_{it}" for it in known if it not in granted)


class Member(Container):
    """A read-only container without systemd, in the network namespace of its host."""

    def __init__(self, site: Site, host: Machine, files: Path) -> None:
        super().__init__(site, f"{host.name}-container", {})
        self.host, self.files = host, files
        shell(
            f"dpkg --root={self.disk} --install {self.debian}/holdfast_*.deb >{self.disk}/install.log 2>&1\n"
            f"mkdir -p {self.disk}/var/lib/holdfast {host.file('data')}"
        )

    def boot(self) -> None:
        assert self.host.init
        self.spawn(
            f"--read-only --network-namespace-path=/proc/{self.host.init.pid}/ns/net --no-new-privileges=yes "
            f"--capability=all --drop-capability={denied_capabilities()} --bind-ro={self.files}:/etc/holdfast "
            f"--bind={self.host.file('data')}:/var/lib/holdfast /usr/share/holdfast/run-in-container"
        )

    def enter(self) -> list[str]:
        self.pid = self.process("holdfastd")
        return super().enter()

    def process(self, name: str) -> int:
        assert self.cgroup
        own = {pid for it in self.cgroup.glob("payload/cgroup.procs") for pid in it.read_text().split()}
        named = subprocess.run(["pgrep", "--exact", name], capture_output=True, text=True, check=False)
        found = own & {*named.stdout.split()}
        expect(len(found) == 1, f"{self.name} runs {name} {len(found)} times")
        return int(found.pop())

    def expect_threads(self, name: str, field: str, value: str) -> None:
        """Checks a field in the status of every thread of a process."""
        text = "".join(it.read_text() for it in Path(f"/proc/{self.process(name)}/task").glob("*/status"))
        found = {*re.findall(rf"(?m)^{field}:\s+(\S+)", text)}
        expect(found == {value}, f"the threads of {name} in {self.name} have {field} {found}, not {value}")


class Lab:
    def __init__(self, site: Site) -> None:
        self.admin = admin = generate(site)
        site.add_machine("web1", TARGET_PORTS).run(f"sh {admin.file('lab/targets.sh')}")
        # Member 3 shares its interfaces with the kernel.
        shared = {"outside": "198.51.100.13", "inside": "192.0.2.3"}
        for index, (side, address) in enumerate(shared.items()):
            admin.edit("lab/m3/holdfast.toml", f"net_af_packet{index},iface=", "")
            admin.add_options("lab/m3/holdfast.toml", f'[{side}]\naddress = "{address}"')
        hosts = MEMBER_PORTS | {"m3": MEMBER_PORTS["m3"] | shared}
        self.members = [Member(site, site.add_machine(it, hosts[it]), admin.file(f"lab/{it}")) for it in hosts]

    def use_tunnel(self) -> None:
        eventually(lambda: self.admin.run(f"ping -c 1 -W 2 -I {CLIENT} {COMMON}"))


def build(site: Site, _: Manual) -> Lab:
    lab = Lab(site)
    for member in lab.members:
        member.boot()
    eventually(lambda: [it.run("holdfast status") for it in lab.members])
    return lab


def privileges(lab: Lab) -> None:
    """The members run without root, and every thread has dropped the capabilities of the start."""
    for member in lab.members:
        member.expect_threads("holdfastd", "Uid", member.run("id -u holdfastd").strip())
        # CAP_DAC_OVERRIDE, CAP_NET_BIND_SERVICE, CAP_NET_ADMIN and CAP_IPC_LOCK
        member.expect_threads("holdfastd", "CapPrm", "0000000000005402")
        # CAP_DAC_OVERRIDE and CAP_SYSLOG
        member.expect_threads("holdfast", "CapPrm", "0000000400000002")


def tunnel(lab: Lab) -> None:
    """A tunnel works on dedicated and shared interfaces, and survives a switchover and a crash."""
    connect(lab.admin)
    lab.use_tunnel()
    make_owner(lab.members, 3)
    lab.use_tunnel()
    lab.members[2].run("holdfast config reload")
    os.kill(lab.members[2].process("holdfastd"), signal.SIGKILL)
    lab.use_tunnel()


PARTS = [privileges, tunnel]
NEEDS: dict[object, list[object]] = {}
