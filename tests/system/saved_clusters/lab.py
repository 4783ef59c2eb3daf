"""The network in which record.py runs a release: members, one target and one strongSwan peer.

The addresses are those of `crates/testbed`, in which the tests start the saved clusters.
"""

import contextlib
import ctypes
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

COMMON = "198.51.100.100"
PEER = "198.51.100.20"
SUPERVISE = Path(__file__).parents[2] / "support/supervise.py"
TIMEOUT_S = 45
CLONE_NEWNET = 0x40000000

STRONGSWAN = """charon-systemd {{
  load = kernel-libipsec random nonce aes sha1 sha2 md5 hmac kdf gcm curve25519 openssl pem pkcs1 pkcs8 x509 \
constraints pubkey drbg kernel-netlink socket-default vici eap-identity eap-mschapv2 gcrypt
  plugins {{
    vici {{
      socket = unix://{dir}/vici.sock
    }}
    kernel-netlink {{
      fwmark = !0x42
    }}
    socket-default {{
      fwmark = 0x42
    }}
    kernel-libipsec {{
      allow_peer_ts = yes
    }}
  }}
}}
"""

T = TypeVar("T")


def wait_until(what: str, condition: Callable[[], T | None]) -> T:
    """Polls until the condition has a true value. A command that fails counts as false."""
    deadline, error = time.monotonic() + TIMEOUT_S, ""
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except subprocess.CalledProcessError as failure:
            error = failure.stderr
        time.sleep(0.2)
    raise TimeoutError(f"waited in vain for {what}. {error}")


def run(*words: str | Path, text_input: str = "", codes: tuple[int, ...] = (0,)) -> str:
    result = subprocess.run(words, input=text_input, capture_output=True, text=True, check=False)
    if result.returncode not in codes:
        error = subprocess.CalledProcessError(result.returncode, words, result.stdout, result.stderr)
        error.add_note(result.stdout + result.stderr)
        raise error
    return result.stdout


class Lab:
    """Namespaces and processes, which `cleanup` removes."""

    def __init__(self, directory: Path, members: int, cleanup: contextlib.ExitStack) -> None:
        self.dir, self.cleanup = directory, cleanup
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        self.programs: dict[int, Path] = {}
        self.add_host("wires", {})
        for wire in "outside", "inside", "mgmt":
            self.ip("wires", f"link add {wire} up type bridge forward_delay 0")
        for member in range(1, members + 1):
            self.add_host(f"m{member}", {"outside": None, "inside": None, "mgmt": f"10.99.0.{member}/24"})
        self.add_host("peer", {"outside": f"{PEER}/24"})
        self.add_host("target", {"inside": "192.0.2.11/24"})
        run(*self.within("target"), "sysctl", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2")
        self.ip("target", f"addr add {COMMON}/32 dev lo")
        self.ip("target", "route add 10.77.0.0/16 via 192.0.2.100")

    def namespace(self, host: str) -> str:
        return f"record{os.getpid()}-{host}"

    def within(self, host: str) -> list[str]:
        return ["ip", "netns", "exec", self.namespace(host)]

    def ip(self, host: str, command: str) -> None:
        run("ip", "-n", self.namespace(host), *command.split())

    def add_host(self, host: str, links: dict[str, str | None]) -> None:
        run("ip", "netns", "add", self.namespace(host))
        self.cleanup.callback(run, "ip", "netns", "delete", self.namespace(host))
        self.ip(host, "link set lo up")
        for wire, address in links.items():
            self.ip(host, f"link add {wire} up type veth peer name {host}-{wire} netns {self.namespace('wires')}")
            self.ip("wires", f"link set {host}-{wire} master {wire} up")
            run(*self.within(host), "ethtool", "-K", wire, "tx", "off")
            if address:
                self.ip(host, f"addr add {address} dev {wire}")

    def open_socket(self, host: str, family: int, kind: int, protocol: int = 0) -> socket.socket:
        def enter(namespace: int) -> None:
            if ctypes.CDLL(None).setns(namespace, CLONE_NEWNET):
                raise OSError("cannot enter a network namespace")

        with open("/proc/self/ns/net", "rb") as own, open(f"/run/netns/{self.namespace(host)}", "rb") as other:
            enter(other.fileno())
            opened = socket.socket(family, kind, protocol)
            enter(own.fileno())
        return self.cleanup.enter_context(opened)

    def spawn(self, host: str, *words: str | Path) -> subprocess.Popen[bytes]:
        with open(self.dir / f"{host}.log", "ab") as log:
            process = subprocess.Popen([*self.within(host), *words], stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start(self, member: int, programs: Path, program: str = "holdfastd", memory: Path | None = None) -> None:
        supervisor = ["/usr/bin/python3", str(SUPERVISE), "--memory", str(memory)] if memory else []
        config = self.dir / f"m{member}/holdfast.toml"
        self.daemons[member] = self.spawn(f"m{member}", *supervisor, programs / program, "--config", config)
        self.programs[member] = programs

    def kill(self, member: int) -> None:
        daemon = self.daemons.pop(member)
        daemon.kill()
        daemon.wait()

    def cli(self, member: int) -> list[str | Path]:
        return [self.programs[member] / "holdfast", "--json", "--socket", self.dir / f"m{member}/control.sock"]

    def ask(self, member: int, command: str, text_input: str = "") -> Any:
        """Runs a command of the member's own release. The exit code 3 only says that the cluster is degraded."""
        return json.loads(run(*self.cli(member), *command.split(), text_input=text_input, codes=(0, 3)))

    def start_peer(self, swanctl_conf: str) -> None:
        (self.dir / "strongswan.conf").write_text(STRONGSWAN.format(dir=self.dir))
        (self.dir / "swanctl.conf").write_text(swanctl_conf)
        self.spawn("peer", "env", f"STRONGSWAN_CONF={self.dir}/strongswan.conf", "/usr/sbin/charon-systemd")
        wait_until("strongSwan", lambda: self.swanctl(f"--load-all --file {self.dir}/swanctl.conf"))

    def swanctl(self, command: str) -> str:
        return run("/usr/sbin/swanctl", *command.split(), "--uri", f"unix://{self.dir}/vici.sock")
