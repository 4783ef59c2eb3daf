"""A machine that boots a real Debian with systemd, in systemd-nspawn."""

import subprocess
import tempfile
from pathlib import Path

from .failure import eventually, expect
from .site import ROOT, Machine, Site, shell

HUGEPAGES = "/sys/kernel/mm/hugepages"
CGROUPS = Path("/sys/fs/cgroup")
# The container may do what a virtual machine may, so that only the units' own sandboxes restrict Holdfast.
NSPAWN = (
    "env SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_LOCK=0 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network "
    "systemd-nspawn --quiet --boot --register=no --keep-unit --private-network --console=pipe "
    "--link-journal=no --resolv-conf=off --timezone=off --bind-ro=/sys/module "
    "--capability=CAP_BPF,CAP_PERFMON,CAP_IPC_LOCK --system-call-filter=bpf"
)
ENVIRONMENT = "PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8"


class Container(Machine):
    """A host with one NIC, which systemd-networkd configures. Its disk is an overlay in memory."""

    def __init__(self, site: Site, name: str, network: str, address: str, router: str) -> None:
        assert site.debian, "this site needs --debian"
        self.debian, self.address = site.debian, address
        # The ID of the container's systemd, and its control group, while it runs.
        self.pid = 0
        self.cgroup: Path | None = None
        super().__init__(name, len(site.machines) + 1, {network: address})
        site.machines.append(self)
        self.file("/etc/hostname").write_text(f"{name}\n")
        self.file("/etc/hosts").write_text(f"127.0.0.1 localhost {name}\n")
        self.file("/etc/resolv.conf").unlink(missing_ok=True)
        self.file("/etc/resolv.conf").write_text(f"nameserver {router}\n")
        self.file("/etc/systemd/network/eth0.network").write_text(
            f"[Match]\nName=eth0\n[Network]\nAddress={address}/24\nGateway={router}\nIPv6AcceptRA=no\n"
        )
        shell(
            f"chmod 644 {self.disk}/etc/systemd/network/*\n"
            f"systemd-id128 new >{self.disk}/etc/machine-id\n"
            f"systemctl --quiet --root={self.disk} enable systemd-networkd\n"
            f"systemctl --quiet --root={self.disk} mask timers.target console-getty"
        )

    def create_disk(self) -> None:
        upper, work = (ROOT / it / self.name for it in ("upper", "work"))
        shell(f"install -d {self.disk} {upper} {work}")
        layers = f"lowerdir={self.debian}/root,upperdir={upper},workdir={work}"
        subprocess.run(["mount", "-t", "overlay", "-o", layers, "overlay", self.disk], check=True)
        subprocess.run(["cp", *self.debian.glob("holdfast_*.deb"), self.file(".")], check=True)

    def enter(self) -> list[str]:
        return f"nsenter --all --target {self.pid} env -i --chdir=/root {ENVIRONMENT}".split()

    def boot(self) -> None:
        if not (CGROUPS / "cgroup.procs").exists():
            shell(f"mount -t cgroup2 cgroup2 {CGROUPS}")
        self.cgroup = Path(tempfile.mkdtemp(prefix="holdfast-site.", dir=CGROUPS))
        self.cgroup.chmod(0o755)
        script = (
            f"echo $$ >{self.cgroup}/cgroup.procs; mount -t tmpfs tmpfs /run\n"
            f"exec {NSPAWN} --directory={self.disk} --machine={self.name}"
        )
        with open(self.disk / "console.log", "ab") as log:
            words = ["unshare", "--mount", "sh", "-ec", script]
            self.init = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.pid = eventually(self.find_systemd)
        # Hide the hugepages that this machine may have, before the network lets any service of Holdfast start.
        self.run(f"[ ! -d {HUGEPAGES} ] || mount -t tmpfs tmpfs {HUGEPAGES}")
        self.plug_in(self.pid)
        eventually(lambda: self.run("ip route | grep default; systemctl is-active basic.target"))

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
