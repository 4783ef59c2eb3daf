"""Asks the member under test over SSH for its hardware and settings, and moves the ownership.

A report must be safe to publish, so only the facts that are named here leave this module.
"""

import json
import re
import shlex
import subprocess
import time
import tomllib
from typing import Any

from figures import LoadError

CONFIG = "/etc/holdfast/holdfast.toml"
PORT_OPTIONS = ["queues", "mtu", "merge_esp"]
OPTIONS = {
    "cluster": ["timing"],
    "outside": PORT_OPTIONS,
    "inside": PORT_OPTIONS,
    "dpdk": [
        "cpus", "idle", "hugepages", "memory_mb", "peak_pps_per_worker", "commit_time_ms", "flows",
        "rx_descriptors", "tx_descriptors",
    ],
}
PCI_ADDRESS = re.compile(r"([0-9a-f]{4}:)?[0-9a-f]{2}:[0-9a-f]{2}\.[0-7]", re.IGNORECASE)
# The exit code of `holdfast status` for a degraded cluster.
DEGRADED = 3
COMMAND_TIMEOUT_S = 60
READY_TIMEOUT_S = 60


class Member:
    """The member that is the owner while the rates are measured."""

    def __init__(self, destination: str) -> None:
        self.destination = destination

    def run(self, command: str, codes: tuple[int, ...] = (0,)) -> str:
        what = f"ssh {self.destination} {command}"
        try:
            done = subprocess.run(
                ["ssh", self.destination, command],
                stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False,
            )
        except subprocess.TimeoutExpired:
            raise LoadError(f"`{what}` did not end within {COMMAND_TIMEOUT_S} s. Use an SSH key instead of a password.") from None
        if done.returncode not in codes:
            raise LoadError(f"`{what}` failed: {(done.stderr or done.stdout).strip()}")
        return done.stdout

    def status(self) -> Any:
        return json.loads(self.run("holdfast --json status", codes=(0, DEGRADED)))

    def drops(self) -> dict[str, int]:
        """Returns the member's dropped packets by reason. Fails if the traffic goes through another member."""
        status = self.status()
        if status["role"] != "owner":
            fix = f"holdfast switchover --to {status['cluster']['member']}"
            raise LoadError(f"{self.destination} is not the owner. Run `{fix}` there, and start again.")
        return {it["name"]: it["packets"] for it in status["drops"]}

    def has_ready_standby(self) -> bool:
        """Waits until the tunnels can move to another member, if the cluster has one."""
        deadline = time.monotonic() + READY_TIMEOUT_S
        while time.monotonic() < deadline:
            status = self.status()
            if len(status["cluster"]["members"]) == 1:
                return False
            if status["child_sas_ready"] == status["child_sas_total"]:
                return True
            time.sleep(1)
        return False

    def switch_over(self) -> None:
        """Moves the ownership away from this member, or back to it."""
        status = self.status()
        self.run("holdfast switchover" + ("" if status["role"] == "owner" else f" --to {status['cluster']['member']}"))

    def describe(self) -> dict[str, str]:
        status = self.status()
        # The file's other sections have keys, which stay on the member.
        sections = self.run(rf"sed -nE '/^\s*\[/h; G; /\n\s*\[({'|'.join(OPTIONS)})\]/P' {CONFIG}")
        try:
            config = tomllib.loads(sections)
        except tomllib.TOMLDecodeError as error:
            raise LoadError(f"{CONFIG} on {self.destination}: {error}. Run `holdfast config check` there.") from None
        cpu = dict(re.findall(r"(?m)^(.+?):\s+(.+)$", self.run("LC_ALL=C lscpu")))
        ciphers = sorted({it["suite"] for it in status["child_sas"]})

        facts = {
            "Holdfast": status["version"],
            "Kernel": self.run("uname -srm").strip(),
            "CPU": f"{cpu.get('CPU(s)')} x {cpu.get('Model name')}, hypervisor: {cpu.get('Hypervisor vendor', 'none')}",
            "AES-GCM code": status["aead"],
        }
        facts |= {f"{it.title()} NIC": self.nic(config[it]["device"]) for it in ("outside", "inside") if it in config}
        return facts | {
            "Options": options_of(config),
            "Members": str(len(status["cluster"]["members"])),
            "Child SAs": f"{status['child_sas_total']}, of which {status['child_sas_exempt']} without replay_sync",
            "Ciphers": ", ".join(ciphers),
            "Problems": ", ".join(it["code"] for it in status["problems"]) or "none",
        }

    def nic(self, device: str) -> str:
        """Describes the NIC behind a port's `device`: a PCI address, an interface, or a virtual device on an interface."""
        name, *arguments = device.split(",")
        if address := PCI_ADDRESS.fullmatch(name):
            kind, directory = "DPDK", f"/sys/bus/pci/devices/{'' if address[1] else '0000:'}{name.lower()}"
        else:
            interface = next((it.removeprefix("iface=") for it in arguments if it.startswith("iface=")), name)
            kind = name.rstrip("0123456789") if name.startswith("net_") else "shared interface"
            directory = f"/sys/class/net/{interface}/device"

        files = "uevent numa_node current_link_speed current_link_width"
        found = self.run(f"if cd {shlex.quote(directory)} 2>/dev/null; then grep -s . {files} || true; fi")
        return f"{kind}, {hardware_of(found)}"


def hardware_of(sysfs: str) -> str:
    """Summarises the lines of a device's files, each with the file's name in front."""
    values = dict(re.findall(r"(?m)^(?:uevent:)?(\w+)[:=](.*)$", sysfs))
    labels = {
        "PCI_ID": "PCI ID", "DRIVER": "kernel driver", "numa_node": "NUMA node",
        "current_link_speed": "bus speed", "current_link_width": "lanes",
    }
    return ", ".join(f"{label} {values[key]}" for key, label in labels.items() if key in values) or "no hardware"


def options_of(config: dict[str, Any]) -> str:
    """Lists the options of a member's file that affect its speed."""
    chosen = [
        f"{section}.{name} = {json.dumps(config[section][name])}"
        for section, names in OPTIONS.items()
        for name in names
        if name in config.get(section, {})
    ]
    return ", ".join(chosen) or "defaults"
