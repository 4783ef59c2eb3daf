"""Runs a cluster of a real release, and saves it in golden/. Needs root.

Usage: record.py SCENARIO NAME PROGRAMS [LATER_PROGRAMS]

SCENARIO is `three`, `witness`, `single` or `idle`. PROGRAMS is a directory with the programs of the release, and
LATER_PROGRAMS has those to which `idle` upgrades. docs/contributing/formats.md describes the result.
"""

import contextlib
import datetime
import json
import os
import re
import shutil
import signal
import socket
import struct
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from lab import COMMON, PEER, Lab, run, wait_until

GOLDEN = Path(__file__).parent / "golden"
GATEWAY = "holdfast.example"
PSK = "for the test bed only, of no value"
PASSWORDS = {"ann": "ann's test password", "bob": "bob's test password"}
INNER = {"branch": "10.77.1.10", "ann": "10.77.2.7"}
PORT = 9009
NAT_T_PORT = 4500
NON_ESP_MARKER = bytes(4)
ETH_P_ALL = 3
PACKETS_PER_STEP = 3
MARKS_LEVEL = 26

MEMBER = """[member]
id = {member}
role = "{role}"
data_dir = "data"
socket = "control.sock"

[cluster]
timing = "relaxed"
ca = "../pki/ca.pem"
certificate = "../pki/member-{member}.pem"
key = "../pki/member-{member}.key"
"""

TRAFFIC = f"""
[addresses]
common = "{COMMON}"
inside = "192.0.2.100"
outside_prefix = "198.51.100.0/24"
inside_prefix = "192.0.2.0/24"

[outside]
device = "net_af_packet0,iface=outside"

[inside]
device = "net_af_packet1,iface=inside"

[dpdk]
memory_mb = 64

[ike]
local_id = "{GATEWAY}"

[[target]]
name = "target1"
address = "192.0.2.11"

[[connection]]
name = "branch"
remote_id = "branch@holdfast.example"
psk = "{PSK}"
remote_ts = ["{INNER["branch"]}/32"]
"""

# These settings are in no member's file, so that a test can get them only from the log.
LOGGED_SETTINGS = f"""
[[connection]]
name = "bed"
remote_id = "client@holdfast.example"
psk = "{PSK}"
remote_ts = ["10.77.0.10/32"]

[[connection]]
name = "staff"
auth = "eap"
pool = "phones"

[[pool]]
name = "phones"
addresses = ["10.77.2.0/24"]
fixed = {{ ann = "{INNER["ann"]}" }}

[[credential]]
name = "gateway"
certificate_file = "../pki/gateway.pem"
key_file = "../gateway.key"
"""

# With AES-GCM, a repeated IV is a fault in IKE as well as in ESP.
PEER_CONNECTION = """  {name} {{
    remote_addrs = {common}
    proposals = aes256gcm16-prfsha256-curve25519
    {options}
    local {{
      {local}
    }}
    remote {{
      id = {gateway}
      {remote}
    }}
    children {{
      {name} {{
        esp_proposals = aes256gcm16
        local_ts = {selector}
        remote_ts = {common}/32
      }}
    }}
  }}
"""


def write_gateway_certificate(directory: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, GATEWAY)])
    first, last = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2020, 2120))
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, first, last)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(GATEWAY)]), critical=False)
    (directory / "pki/gateway.pem").write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM))
    (directory / "gateway.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


def peer_configuration(directory: Path) -> str:
    branch = {
        "name": "branch",
        "options": "",
        "local": "auth = psk\nid = branch@holdfast.example",
        "remote": "auth = psk",
        "selector": INNER["branch"],
    }
    ann = {
        "name": "ann",
        "options": "vips = 0.0.0.0",
        "local": "auth = eap-mschapv2\nid = ann",
        "remote": f"certs = {directory}/pki/gateway.pem",
        "selector": "dynamic",
    }
    connections = "".join(PEER_CONNECTION.format(common=COMMON, gateway=GATEWAY, **it) for it in (branch, ann))
    secrets = f'ike {{\nsecret = "{PSK}"\n}}\neap {{\nid = ann\nsecret = "{PASSWORDS["ann"]}"\n}}\n'
    return f"connections {{\n{connections}}}\nsecrets {{\n{secrets}}}\n"


def nonzero_words(path: Path) -> list[tuple[int, int]]:
    """Returns the position and value of each 64-bit word of a sparse file that is not 0."""
    content = memoryview(path.read_bytes())
    page_bytes, words = 4096, []
    for start in range(0, len(content), page_bytes):
        page = bytes(content[start : start + page_bytes])
        if page != bytes(page_bytes):
            words += [(at, word) for at, (word,) in enumerate(struct.iter_unpack("Q", page), start // 8) if word]
    return words


class Recording:
    """A running cluster, and what it has reported, sent and delivered."""

    def __init__(self, lab: Lab, programs: Path, roles: list[str]) -> None:
        self.lab, self.programs = lab, programs
        self.roles = dict(enumerate(roles, 1))
        self.memory: Path | None = None
        self.states: dict[int, dict[str, Any]] = {}
        self.sent: list[str] = []
        self.delivered: list[str] = []
        self.wire = lab.open_socket("peer", socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
        self.wire.bind(("outside", ETH_P_ALL))
        self.wire.setblocking(False)
        self.server = lab.open_socket("target", socket.AF_INET, socket.SOCK_DGRAM)
        self.server.bind((COMMON, PORT))
        self.server.settimeout(1)
        self.write_files()

    def write_files(self) -> None:
        directory = self.lab.dir
        run(self.programs / "holdfast", "cluster", "init", f"--members={len(self.roles)}", f"--dir={directory}/pki")
        write_gateway_certificate(directory)
        members = "".join(
            f'\n[[cluster.member]]\nid = {member}\naddress = "10.99.0.{member}:7411"\nrole = "{role}"\n'
            for member, role in self.roles.items()
        )
        for member, role in self.roles.items():
            (directory / f"m{member}").mkdir()
            text = MEMBER.format(member=member, role=role) + members + (TRAFFIC if role == "full" else "")
            (directory / f"m{member}/holdfast.toml").write_text(text)

    def keep_memory(self) -> None:
        """Lets member 1 keep its memory from its next start on."""
        self.memory = self.lab.dir / "memory"
        self.memory.touch()

    def start(self, member: int) -> None:
        program = "holdfastd" if self.roles[member] == "full" else "holdfast-witness"
        self.lab.start(member, self.programs, program, self.memory if member == 1 else None)

    def settle(self) -> int:
        """Waits until the running members have the same state and an owner, and returns the owner."""

        def agreed() -> int | None:
            statuses = {member: self.lab.ask(member, "cluster status") for member in self.lab.daemons}
            owner = (next(iter(statuses.values()))["owner"] or {}).get("member")
            indexes = {it[name] for it in statuses.values() for name in ("applied_index", "commit_index")}
            if owner not in statuses or len(indexes) > 1 or statuses[owner]["leader"] != owner:
                return None
            if statuses[owner]["owner"]["incarnation"] != statuses[owner]["incarnation"]:
                return None
            for member, status in statuses.items():
                self.states[member] = {name: status[name] for name in ("applied_index", "level", "state_hash")}
            return int(owner)

        return wait_until("an owner", agreed)

    def begin(self) -> None:
        """Starts the cluster, configures it, and connects a site and a user."""
        for member in self.roles:
            self.start(member)
        owner = self.settle()
        wait_until("the first revision", lambda: bool(self.lab.ask(owner, "config log")))
        changed = self.lab.dir / "m1/changed.toml"
        changed.write_text(changed.with_name("holdfast.toml").read_text() + LOGGED_SETTINGS)
        wait_until("the settings", lambda: bool(self.lab.ask(owner, f"config apply {changed}")))
        self.add_user("ann")
        self.lab.ip("peer", f"addr add {INNER['branch']}/32 dev lo")
        self.lab.start_peer(peer_configuration(self.lab.dir))
        for name in INNER:
            self.lab.swanctl(f"--initiate --child {name} --timeout 60")
        self.exchange(*INNER)

    def add_user(self, name: str) -> None:
        self.lab.ask(self.settle(), f"user add {name}", PASSWORDS[name])

    def read_wire(self) -> list[bytes]:
        """Notes what the gateway has sent, and returns the ESP packets that the peer has sent."""
        from_peer = []
        with contextlib.suppress(BlockingIOError):
            while True:
                packet = self.wire.recv(1 << 16)
                if packet[0] != 0x45 or packet[9] != socket.IPPROTO_UDP:
                    continue
                source, (port, length) = socket.inet_ntoa(packet[12:16]), struct.unpack("!HH", packet[22:26])
                datagram = packet[28 : 20 + length]
                # A NAT keepalive has one byte.
                if port != NAT_T_PORT or len(datagram) == 1:
                    continue
                if source == COMMON:
                    self.sent.append(datagram.hex())
                elif source == PEER and not datagram.startswith(NON_ESP_MARKER):
                    from_peer.append(datagram)
        return from_peer

    def echo(self, client: socket.socket) -> bool:
        """Sends a datagram through a tunnel and back, and notes its ESP packet if it was delivered."""
        self.read_wire()
        text = f"saved {os.urandom(4).hex()}".encode()
        with contextlib.suppress(TimeoutError):
            client.sendto(text, (COMMON, PORT))
            while (received := self.server.recvfrom(64))[0] != text:
                pass
            (packet,) = self.read_wire()
            self.delivered.append(packet.hex())
            self.server.sendto(text, received[1])
            return client.recv(64) == text
        return False

    def exchange(self, *names: str) -> None:
        for name in names:
            with self.lab.open_socket("peer", socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.bind((INNER[name], 0))
                client.settimeout(1)
                for _ in range(PACKETS_PER_STEP):
                    wait_until(f"traffic of {name}", partial(self.echo, client))

    def child_sas(self) -> dict[str, dict[str, str]]:
        """Waits until each connection has one Child SA, and returns the SPIs from the gateway's point of view."""

        def listed() -> dict[str, dict[str, str]] | None:
            sas = {}
            for name, inner in INNER.items():
                listing = self.lab.swanctl(f"--list-sas --ike {name}")
                spis = re.findall(r"^ +(?:in |out) ([0-9a-f]{8})", listing, re.MULTILINE)
                if len(spis) != 2:
                    return None
                sas[name] = {"inbound_spi": spis[1], "outbound_spi": spis[0], "inner": inner}
            return sas

        return wait_until("one Child SA for each connection", listed)

    def switch_over(self, successor: int) -> None:
        def has_moved() -> bool:
            owner = self.settle()
            if owner != successor:
                self.lab.ask(owner, f"handover --to {successor}")
            return owner == successor

        wait_until(f"a switchover to member {successor}", has_moved)

    def snapshots(self, member: int) -> set[str]:
        return {it.name for it in (self.lab.dir / f"m{member}/data").glob("snapshot-*.hfs")}

    def leave_uncommitted_entries(self, owner: int) -> None:
        """Cuts off the owner, and lets it propose a change before its lease ends."""
        log = max((self.lab.dir / f"m{owner}/data").glob("log-*.hfl"))
        before = log.read_bytes()
        password = self.lab.dir / "password"
        password.write_text("never committed")
        self.lab.ip("wires", f"link set m{owner}-mgmt nomaster")
        self.lab.spawn(f"m{owner}", *self.lab.cli(owner), "user", "add", "late", "--password-file", password)
        for member in set(self.lab.daemons) - {owner}:
            self.lab.kill(member)
        wait_until("an entry in the owner's log", lambda: log.read_bytes() != before)

    def save(self, name: str, tail_of: int | None = None) -> None:
        sas = self.child_sas()
        for member in list(self.lab.daemons):
            self.lab.kill(member)
        self.read_wire()
        saved = GOLDEN / name
        # The CA's key is not needed, and the tag would make backup programs skip a part of the repository.
        unwanted = shutil.ignore_patterns("ca.key", "lock", "CACHEDIR.TAG", "changed.toml", "control.sock*")
        for part in "pki", *(f"m{member}" for member in self.roles):
            shutil.copytree(self.lab.dir / part, saved / part, ignore=unwanted)
        record = {
            "members": [{"id": member, "role": role, **self.states[member]} for member, role in self.roles.items()],
            "uncommitted_at": tail_of,
            "passwords": PASSWORDS,
            "child_sas": list(sas.values()),
            "delivered": self.delivered,
            "sent": self.sent,
            "memory": {str(at): f"{word:x}" for at, word in nonzero_words(self.memory)} if self.memory else None,
        }
        (saved / "record.json").write_text(json.dumps(record, indent=1) + "\n")


def several_members(recording: Recording, name: str) -> None:
    """Member 1 has a switchover and a failover as log entries, and member 2 has their result in a snapshot."""
    recording.begin()
    for member in 2, 1:
        recording.switch_over(member)
        recording.exchange(*INNER)
    recording.lab.kill(1)
    owner = recording.settle()
    recording.exchange(*INNER)
    # A member takes a snapshot some seconds after it has applied the deletion of a key.
    before = recording.snapshots(2)
    recording.lab.swanctl("--rekey --child branch")
    wait_until("a snapshot", lambda: recording.snapshots(2) - before)
    recording.child_sas()
    recording.add_user("bob")
    recording.exchange(*INNER)
    recording.start(1)
    owner = recording.settle()
    recording.leave_uncommitted_entries(owner)
    recording.save(name, tail_of=owner)


def single(recording: Recording, name: str) -> None:
    """The only member crashes once. From the level of the marks on, its memory is saved with it."""
    recording.keep_memory()
    recording.begin()
    incarnation = recording.lab.ask(1, "cluster status")["incarnation"]
    recording.lab.daemons[1].send_signal(signal.SIGUSR2)
    wait_until("a new process", lambda: bool(recording.lab.ask(1, "cluster status")["incarnation"] > incarnation))
    recording.exchange(*INNER)
    recording.add_user("bob")
    recording.child_sas()
    recording.exchange(*INNER)
    recording.settle()
    if recording.states[1]["level"] < MARKS_LEVEL:
        recording.memory = None
    recording.save(name)


def idle(recording: Recording, name: str, later_programs: Path) -> None:
    """The SA of `branch` is idle from a switchover below the level of the marks on, and so never gets a mark.

    The cluster then shrinks to one member with kept memory, because a restart of any other cluster retires the keys.
    """
    recording.begin()
    recording.switch_over(3)
    recording.exchange(*INNER)
    sas = recording.child_sas()
    recording.switch_over(2)
    recording.programs = later_programs
    recording.keep_memory()
    for member in 1, 3, 2:
        if member == 2:
            recording.switch_over(1)
        recording.lab.kill(member)
        recording.start(member)
        recording.settle()
    wait_until("the marks", lambda: recording.settle() and recording.states[1]["level"] >= MARKS_LEVEL)
    recording.exchange("ann")
    for member in 3, 2:
        remove = partial(run, *recording.lab.cli(1), "cluster", "remove", str(member), "--wait")
        wait_until(f"the removal of member {member}", remove)
        recording.lab.kill(member)
        del recording.roles[member]
    recording.add_user("bob")
    recording.exchange("ann")
    recording.settle()
    if recording.child_sas() != sas:
        raise RuntimeError("an SA was rekeyed, perhaps because the machine is too busy; try again")
    recording.save(name)


def main() -> None:
    scenario, name, programs, *later = sys.argv[1:]
    roles = {"three": ["full"] * 3, "witness": ["full", "full", "witness"], "single": ["full"], "idle": ["full"] * 3}
    os.umask(0o077)
    # The directory stays after a failure, for its logs.
    directory = Path(tempfile.mkdtemp(prefix="record-", dir="/dev/shm"))
    print(f"working in {directory}")
    with contextlib.ExitStack() as cleanup:
        lab = Lab(directory, len(roles[scenario]), cleanup)
        recording = Recording(lab, Path(programs).resolve(), roles[scenario])
        if scenario == "single":
            single(recording, name)
        elif scenario == "idle":
            idle(recording, name, Path(later[0]).resolve())
        else:
            several_members(recording, name)
    shutil.rmtree(directory)


main()
