"""A machine that boots a real Debian with systemd, in systemd-nspawn."""

import subprocess
import tempfile
from pathlib import Path

from .failure import eventually, expect
from .site import ROOT, WITHOUT_OFFLOADS, Machine, Site, shell

HUGEPAGES = "/sys/kernel/mm/hugepages"
CGROUPS = Path("/sys/fs/cgroup")
NSPAWN = (
    "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_LOCK=0 "
    "systemd-nspawn --quiet --register=no --keep-unit --console=pipe "
    "--link-journal=no --resolv-conf=off --timezone=off --bind-ro=/sys/module --system-call-filter=bpf"
)
# The container may do what a virtual machine may, so that only the units' own sandboxes restrict Holdfast.
BOOT = "--boot --private-network --capability=CAP_BPF,CAP_PERFMON,CAP_IPC_LOCK"
ENVIRONMENT = "PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8"


class Container(Machine):
    """A host whose NICs systemd-networkd configures. Its disk is an overlay in memory."""

    def __init__(self, site: Site, name: str, ports: dict[str, str | None], router: str = "") -> None:
        assert site.debian, "this site needs --debian"
        self.debian, self.router = site.debian, router
        self.address = next(filter(None, ports.values()), "")
        # The ID of the container's systemd, and its control group, while it runs.
        self.pid = 0
        self.cgroup: Path | None = None
        super().__init__(name, len(site.machines) + 1, ports)
        self.has_offloads = True
        site.machines.append(self)
        self.file("/etc/hostname").write_text(f"{name}\n")
        self.file("/etc/hosts").write_text(f"127.0.0.1 localhost {name}\n")
        self.file("/etc/resolv.conf").unlink(missing_ok=True)
        self.file("/etc/resolv.conf").write_text(f"nameserver {router or '127.0.0.1'}\n")
        for index, address in enumerate(ports.values()):
            options = f"Address={address}/24\n" if address else "LinkLocalAddressing=no\n[Link]\nRequiredForOnline=no\n"
            options += f"Gateway={router}\n" if router and index == 0 else ""
            file = self.file(f"/etc/systemd/network/eth{index}.network")
            file.write_text(f"[Match]\nName=eth{index}\n[Network]\nIPv6AcceptRA=no\n{options}")
            file.chmod(0o644)
        shell(
            f"systemd-id128 new >{self.disk}/etc/machine-id\n"
            f"systemctl --quiet --root={self.disk} mask timers.target console-getty"
        )
        # Without a NIC, the units would wait two minutes for the network.
        if ports:
            shell(f"systemctl --quiet --root={self.disk} enable systemd-networkd")

    def create_disk(self) -> None:
        upper, work = (ROOT / it / self.name for it in ("upper", "work"))
        shell(f"install -d {self.disk} {upper} {work}")
        layers = f"lowerdir={self.debian}/root,upperdir={upper},workdir={work}"
        subprocess.run(["mount", "-t", "overlay", "-o", layers, "overlay", self.disk], check=True)
        subprocess.run(["cp", *self.debian.glob("holdfast_*.deb"), self.file(".")], check=True)

    def enter(self) -> list[str]:
        return f"nsenter --all --target {self.pid} env -i --chdir=/root {ENVIRONMENT}".split()

    def spawn(self, arguments: str, variables: str = "") -> None:
        """Starts systemd-nspawn in a new control group."""
        if not (CGROUPS / "cgroup.procs").exists():
            shell(f"mount -t cgroup2 cgroup2 {CGROUPS}")
        self.cgroup = Path(tempfile.mkdtemp(prefix="holdfast-site.", dir=CGROUPS))
        self.cgroup.chmod(0o755)
        script = (
            f"echo $$ >{self.cgroup}/cgroup.procs; mount -t tmpfs tmpfs /run\n"
            f"exec env {variables} {NSPAWN} --directory={self.disk} --machine={self.name} {arguments}"
        )
        with open(self.disk / "console.log", "ab") as log:
            words = ["unshare", "--mount", "sh", "-ec", script]
            self.init = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def boot(self) -> None:
        self.spawn(BOOT, "SYSTEMD_NSPAWN_API_VFS_WRITABLE=network")
        self.pid = eventually(self.find_systemd)
        # Hide the hugepages that this machine may have, before the network lets any service of Holdfast start.
        self.run(f"[ ! -d {HUGEPAGES} ] || mount -t tmpfs tmpfs {HUGEPAGES}")
        self.plug_in(self.pid)
        if not self.has_offloads:
            script = "; ".join(WITHOUT_OFFLOADS.format(port=f"eth{it}") for it in range(len(self.ports)))
            shell(f"nsenter --net --target {self.pid} sh -ec '{script}' >/dev/null")
        if self.router:
            eventually(lambda: self.run("ip route | grep default"))
        eventually(lambda: self.run("systemctl is-active basic.target"))

    def find_systemd(self) -> int:
        assert self.cgroup
        found = [pid for it in self.cgroup.glob("*/init.scope/cgroup.procs") for pid in it.read_text().split()]
        expect(found, f"{self.name} does not boot:\n{(self.disk / 'console.log').read_text()}")
        return min(map(int, found))

    def kill(self) -> None:
        assert self.cgroup
        events = self.cgroup / "cgroup.events"
        (self.cgroup / "cgroup.kill").write_text("1")
        super().kill()
        eventually(lambda: expect("populated 0" in events.read_text(), f"{self.name} is still running"))
        shell(f"find {self.cgroup} -depth -type d -delete")

    def logs(self) -> list[Path]:
        shell(f"journalctl --root={self.disk} --output=short-precise >{self.disk}/journal.log 2>&1 || true")
        return super().logs()
