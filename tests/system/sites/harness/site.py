"""A site: machines on switched networks.

The site's process has its own network, mount and PID namespaces (see run.py), and so has each machine.
The kernel therefore removes everything when that process ends, however it ends.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Self

from .failure import TIMEOUT_S, Failure, eventually, expect

HARNESS = Path(__file__).resolve().parent
REPOSITORY = HARNESS.parents[3]
# The site's files, on a private tmpfs that all machines see. The programs in bin/ know this path.
ROOT = Path("/dev/shm/site")
PROGRAMS = ["holdfast", "holdfastd", "holdfast-target"]
# The files that a machine gets from the real /etc.
FROM_ETC = "alternatives group ld.so.cache nsswitch.conf os-release passwd protocols services"
# The users of the services, each named like its unit, and the capabilities that they keep.
USERS = {"holdfastd": "1400", "holdfast-guardian": "0", "holdfast-target": "1000", "holdfast-web": "0"}
FIRST_USER_ID = 64_900
OUTPUT_BYTES_MAX = 1 << 20
WITHOUT_OFFLOADS = "ethtool -K {port} tx off tso off gso off"
BEGAN = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGAN:6.1f}  {text}", flush=True)


def shell(script: str) -> None:
    """Runs a script beside the switches, on no machine."""
    subprocess.run(["sh", "-ec", script], check=True)


class Job:
    """A shell script that is running on a machine."""

    def __init__(self, machine: "Machine", script: str) -> None:
        self.what = f"{machine.name}# {script}"
        self.file = tempfile.TemporaryFile(dir=ROOT, mode="a+b")  # noqa: SIM115 - It lives as long as the job.
        words = [*machine.enter(), "bash", "-eo", "pipefail", "-c", script]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=self.file, stderr=self.file, bufsize=0)

    def output(self) -> str:
        return os.pread(self.file.fileno(), OUTPUT_BYTES_MAX, 0).decode(errors="replace")

    def is_running(self) -> bool:
        return self.process.poll() is None

    def type(self, line: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n".encode())

    def wait_for(self, pattern: str) -> re.Match[str]:
        """Waits until the script has printed a match."""

        def printed_or_ended() -> None:
            is_over = re.search(pattern, self.output()) or not self.is_running()
            expect(is_over, f"{self.what}\ndid not print {pattern}:\n{self.output()}")

        eventually(printed_or_ended)
        found = re.search(pattern, self.output())
        if not found:
            raise Failure(f"{self.what}\nended without printing {pattern}:\n{self.output()}")
        return found

    def finish(self, codes: tuple[int, ...] = (0,), timeout_s: float = TIMEOUT_S) -> str:
        """Closes the script's input, waits for one of the exit codes, and returns the output."""
        try:
            self.process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise Failure(f"{self.what}\ndid not end:\n{self.output()}") from None
        code = self.process.returncode
        expect(code in codes, f"{self.what}\nexited with {code}:\n{self.output()}")
        return self.output()


class Machine:
    """A host with its own network stack, processes, /etc, /root, /run, /usr/local and /var/lib."""

    def __init__(self, name: str, number: int, ports: dict[str, str | None]) -> None:
        """`ports` maps the networks of eth0, eth1 and so on to their addresses, if any."""
        self.name, self.number, self.ports = name, number, ports
        self.disk = ROOT / "machines" / name
        # The commands that the machine runs at each boot, before it starts its services.
        self.at_boot = ""
        self.init: subprocess.Popen[bytes] | None = None
        # A port that DPDK has to itself needs finished frames, as on a real wire.
        self.has_offloads = False
        self.create_disk()

    def create_disk(self) -> None:
        (self.disk / "etc").mkdir(parents=True)
        (self.disk / "usr/local/bin").mkdir(parents=True)
        shell(f"cd /etc; for it in {FROM_ETC}; do [ ! -e $it ] || cp -a $it {self.disk}/etc; done")
        for number, user in enumerate(USERS, FIRST_USER_ID):
            self.append("/etc/passwd", f"{user}:x:{number}:{number}::/:/bin/false")
            self.append("/etc/group", f"{user}:x:{number}:")
        (ROOT / "hosts" / self.name).symlink_to(self.disk)

    def enter(self) -> list[str]:
        """Returns the words that run a command on the machine."""
        return [str(ROOT / "bin/on-machine"), self.name]

    def boot(self) -> None:
        (self.disk / "control").unlink(missing_ok=True)
        unshare = "unshare --net --mount --uts --pid --fork --kill-child --mount-proc"
        init = f"/usr/bin/python3 -IS {ROOT}/init.py {self.disk} {ROOT}/units"
        with open(self.disk / "init.log", "ab") as log:
            self.init = subprocess.Popen(f"{unshare} {init}".split(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually(lambda: self.run("true"))
        setup = [
            "sysctl -q -e -w net.ipv6.conf.{all,default}.disable_ipv6=1",
            "sysctl -q -w net.ipv4.conf.{all,default}.rp_filter=0 net.ipv4.ip_forward=0",
            "ip link set lo up",
        ]
        self.plug_in(self.init.pid)
        for index, address in enumerate(self.ports.values()):
            port = f"eth{index}"
            setup.append(f"ip link set {port} up")
            if not self.has_offloads:
                setup.append(WITHOUT_OFFLOADS.format(port=port))
            if address:
                setup.append(f"ip address add {address}/24 dev {port}")
                self.answer_ssh_at(address)
        self.run("\n".join([*setup, self.at_boot, "systemctl default"]))

    def mac(self, index: int = 0) -> str:
        return f"02:00:00:00:{self.number:02x}:{index:02x}"

    def plug_in(self, pid: int) -> None:
        """Creates the machine's ports in the network namespace of a process."""
        for index, network in enumerate(self.ports):
            shell(
                f"ip link add {self.cable(network)} master {network} up type veth "
                f"peer name eth{index} address {self.mac(index)} netns {pid}"
            )

    def cable(self, network: str) -> str:
        return f"c{self.number}-{list(self.ports).index(network)}"

    def answer_ssh_at(self, address: str) -> None:
        (ROOT / "hosts" / address).unlink(missing_ok=True)
        (ROOT / "hosts" / address).symlink_to(self.disk)

    def power_off(self) -> None:
        """Stops the machine so that no last packet, such as a TCP reset, leaves it."""
        if not self.init:
            return
        cables = [self.cable(network) for network in self.ports]
        batch = "ip -batch - <<END\n{}\nEND"
        shell(batch.format("\n".join(f"link set {it} nomaster" for it in cables)))
        shell(batch.format("\n".join(f"link delete {it}" for it in cables)))
        self.kill()
        self.init = None

    def kill(self) -> None:
        assert self.init
        self.init.kill()
        self.init.wait()

    def logs(self) -> list[Path]:
        return [*self.disk.glob("*.log"), *self.disk.glob("etc/holdfast*/*.toml")]

    def change_address(self, network: str, address: str) -> None:
        """Gives a port another address, now and at later boots."""
        port = f"eth{list(self.ports).index(network)}"
        self.run(f"ip address flush dev {port}; ip address add {address}/24 dev {port}")
        (ROOT / "hosts" / str(self.ports[network])).unlink()
        self.ports[network] = address
        self.answer_ssh_at(address)

    def start(self, script: str) -> Job:
        return Job(self, script)

    def run(self, script: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.start(script).finish(codes)

    def ask(self, command: str) -> Any:
        """Returns the JSON output of a `holdfast` command. A degraded cluster is not an error."""
        return json.loads(self.run(f"holdfast --json {command} 2>/dev/null", codes=(0, 3)))

    def expect_confined(self, unit: str) -> None:
        """Checks the user and the capabilities of every thread of a service."""
        is_witness = unit == "holdfastd" and self.ask("status")["role"] == "witness"
        script = (REPOSITORY / "scripts/lib/trial-threads.sh").read_text()
        self.run(f"set -- {unit} {unit} {0 if is_witness else USERS[unit]}\n{script}")

    def file(self, path: str) -> Path:
        """Returns where a file of the machine is. A relative path starts in /root."""
        return self.disk / Path("/root", path).relative_to("/")

    def edit(self, path: str, old: str, new: str) -> None:
        """Replaces the first occurrence of a text in a file."""
        text = self.file(path).read_text()
        expect(old in text, f"{path} on {self.name} does not contain {old}:\n{text}")
        self.file(path).write_text(text.replace(old, new, 1))

    def add_options(self, path: str, toml: str) -> None:
        """Adds options to a TOML file that may already have their sections. Empty lines separate the sections."""
        for section in toml.strip().split("\n\n"):
            header = section.splitlines()[0]
            if f"\n{header}\n" in self.file(path).read_text():
                self.edit(path, f"\n{header}\n", f"\n{section}\n")
            else:
                self.append(path, section)

    def append(self, path: str, text: str) -> None:
        with self.file(path).open("a") as file:
            file.write(f"\n{text}\n")


class Site:
    """The switches, the machines and the installable releases."""

    def __init__(self, releases: dict[str, Path], debian: Path | None = None) -> None:
        """`releases` maps version numbers to directories with the programs.

        `debian` is the directory with the system and the real package for containers.
        """
        self.debian = debian
        self.machines: list[Machine] = []
        self.networks: list[str] = []
        self.has_two_releases = len(set(releases.values())) > 1
        expect(os.getpid() == 1, "a site must run in its own namespaces")
        # The services' users must reach the programs.
        os.umask(0o022)
        shell("mount -t tmpfs tmpfs /dev/shm")
        (ROOT / "hosts").mkdir(parents=True)
        # A machine may not see the repository, which can be in /root.
        shutil.copytree(HARNESS / "bin", ROOT / "bin")
        shutil.copy(HARNESS / "init.py", ROOT)
        shutil.copytree(REPOSITORY / "appliance/dist/package/debian", ROOT / "units")
        shutil.copytree(REPOSITORY / "appliance/dist/package/systemd", ROOT / "units/systemd")
        shell("sysctl -q -e -w net.ipv6.conf.default.disable_ipv6=1")
        shell("sysctl -q -e -w net.bridge.bridge-nf-call-iptables=0")
        for version, programs in releases.items():
            self.build_package(version, programs)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for machine in self.machines:
            machine.power_off()
        shell("\n".join(f"ip link delete {it}" for it in self.networks))
        shell("nft flush ruleset; umount --lazy /dev/shm")

    @staticmethod
    def package(version: str) -> Path:
        return ROOT / f"holdfast_{version}_amd64.deb"

    @staticmethod
    def programs(version: str) -> Path:
        return ROOT / "releases" / version

    def build_package(self, version: str, programs: Path) -> None:
        """Builds a package that holds links to the programs, so that it is small."""
        tree = ROOT / "packages" / version
        for directory in tree / "DEBIAN", tree / "usr/local/bin", self.programs(version):
            directory.mkdir(mode=0o755, parents=True)
        # Earlier releases have no HTTPS API.
        for name in [*PROGRAMS, *(it.name for it in programs.glob("holdfast-web"))]:
            shutil.copy(programs / name, self.programs(version))
            (tree / "usr/local/bin" / name).symlink_to(self.programs(version) / name)
        # `holdfast cluster upgrade` compares the package's version and commit with the daemon's.
        reported = subprocess.check_output([programs / "holdfast", "--version"], text=True)
        _, number, build = reported.split(maxsplit=2)
        commit = "".join(filter(str.isalnum, build))
        (tree / "DEBIAN/control").write_text(
            f"Package: holdfast\nVersion: {number}+{commit}\nArchitecture: amd64\n"
            "Maintainer: Holdfast\nDescription: The programs under test\n"
        )
        shell(f"dpkg-deb --build {tree} {self.package(version)} >/dev/null")

    def add_network(self, name: str) -> None:
        self.networks.append(name)
        shell(f"ip link add {name} up type bridge forward_delay 0 stp_state 0 mcast_snooping 0")

    @staticmethod
    def set_switch(network: str, is_on: bool) -> None:
        """Stops or resumes a switch's forwarding. Its ports keep their carrier."""
        shell(f"ip link set {network} {'up' if is_on else 'down'}")

    def add_machine(self, name: str, ports: dict[str, str | None], version: str = "") -> Machine:
        """Boots a new machine, and installs a release of Holdfast if `version` names one."""
        while (ROOT / "machines" / name).exists():
            name += "b"
        machine = Machine(name, len(self.machines) + 1, ports)
        self.machines.append(machine)
        machine.boot()
        if version:
            machine.run(f"apt install {self.package(version)}; mkdir -m 700 /etc/holdfast{{,-target}}")
        return machine

    def add_host(self, name: str, ports: dict[str, str | None], at_boot: str = "") -> Machine:
        """Boots a new machine whose interfaces keep their default offloads."""
        machine = Machine(name, len(self.machines) + 1, ports)
        machine.has_offloads, machine.at_boot = True, f"{at_boot}\n"
        self.machines.append(machine)
        machine.boot()
        return machine

    def save_logs(self, directory: Path) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        for machine in self.machines:
            for file in machine.logs():
                shutil.copy(file, directory / f"{machine.name}-{file.name}")
