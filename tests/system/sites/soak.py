"""Half a year of an office's use in an hour, on the cluster of docs/lan.md. Memory, descriptors and disk must stay flat.

No process restarts, because that would hide a leak. A failover therefore cuts the owner's cable instead of its power.
"""

import ctypes
import os
import re
import shutil
import time

import lan
from gateway import HTTP, PASSWORD, Gateway, network_of, wait_for_owner
from harness.clients import Client, eap_secret, traffic
from harness.container import Container
from harness.failure import eventually, expect
from harness.growth import Usage, expect_flat
from harness.manual import Manual
from harness.site import Site, say, shell

WORKING_DAYS = int(os.environ.get("HOLDFAST_SOAK_DAYS", "120"))
# In the warm-up, the bounded histories of events and sessions fill up.
WARM_UP_DAYS = WORKING_DAYS * 2 // 5
# From this day on, the owner stays. A change of the owner discards much of its state, and any leak in that state.
CALM_FROM_DAY = WORKING_DAYS * 7 // 10
DAY_S = 30
DAYS_PER_WEEK = 5
USERS = [f"user{number}" for number in range(100)]
TRAVELLERS = [f"traveller{day}" for day in range(WORKING_DAYS)]
# Each morning and each afternoon, a user logs in once, and rekeys the Child SA hourly and the IKE SA once.
HOURS_PER_SESSION = 4
UNITS = ["holdfastd", "holdfast-guardian", "holdfast-exporter"]
# An ended session's ports rest for two minutes, which are four days here. One address would run out of ports.
# A new owner starts that time again, so a week must last longer than two minutes.
NAT_ADDRESSES = f'[nat]\naddresses = ["{lan.FLOATING}", "10.0.1.101", "10.0.1.102"]'
METRICS = "http://127.0.0.1:9179/metrics"
ASLEEP = "table ip asleep { chain out { type filter hook output priority 0; udp dport { 500, 4500 } drop; }; }"
PR_SET_THP_DISABLE = 41


class Staff:
    """The users' devices, as connections of one strongSwan."""

    def __init__(self, lab: Gateway) -> None:
        self.server = lab.web_address
        self.machine = add_devices(lab, "staff", "198.51.100.30", USERS).machine
        self.logins = self.rekeys = 0

    def for_each_user(self, command: str) -> None:
        self.machine.run(f"for user in {' '.join(USERS)}; do {command} >/dev/null; done")

    def sa_numbers(self, state: str) -> set[str]:
        """Returns strongSwan's numbers of the IKE SAs that are ESTABLISHED, or of the Child SAs that are INSTALLED."""
        return set(re.findall(rf": #(\d+), (?:reqid \d+, )?{state}", self.machine.run("swanctl --list-sas")))

    def log_in(self) -> None:
        self.for_each_user("swanctl --initiate --ike $user --child people --timeout 30")
        self.logins += len(USERS)

    def work(self) -> None:
        """Makes one request through each user's tunnel."""
        addresses = re.findall(r"(?m)^  local .*\[(\d+\.\d+\.\d+\.\d+)", self.machine.run("swanctl --list-sas"))
        expect(len(set(addresses)) == len(USERS), f"only {len(set(addresses))} users have an address")
        self.machine.run(f"{traffic(self.machine)} fetch {self.server} {HTTP} {' '.join(addresses)}")

    def rekey_child_sas(self) -> None:
        before = self.sa_numbers("INSTALLED")
        self.machine.run("swanctl --rekey --child people")
        self.wait_for_successors("INSTALLED", before)

    def rekey_ike_sas(self) -> None:
        before = self.sa_numbers("ESTABLISHED")
        self.for_each_user("swanctl --rekey --ike $user")
        self.wait_for_successors("ESTABLISHED", before)

    def wait_for_successors(self, state: str, before: set[str]) -> None:
        def check() -> None:
            now = self.sa_numbers(state)
            expect(len(now) == len(USERS) and not now & before, f"{len(now - before)} of {len(now)} SAs are new")

        eventually(check)
        self.rekeys += len(USERS)

    def log_out(self) -> None:
        self.for_each_user("swanctl --terminate --ike $user --timeout 30")


class Strays:
    """The devices that do not log out, and that of a user who has left."""

    def __init__(self, lab: Gateway) -> None:
        self.machine = add_devices(lab, "strays", "198.51.100.31", ["former", "phone", *TRAVELLERS]).machine

    def visit(self, day: int) -> None:
        """DPD must end a traveller's session, and the limit of devices the phone's earlier ones."""
        users = f"phone {TRAVELLERS[day]}"
        self.machine.run(f"""
          for user in {users}; do swanctl --initiate --ike $user --child people --timeout 30; done
          ! swanctl --initiate --ike former --child people --timeout 1 || exit 1
          nft '{ASLEEP}'
          for user in {users} former; do swanctl --terminate --ike $user --force || true; done
        """)
        eventually(lambda: expect(not self.machine.run("swanctl --list-sas").strip(), "a session stays"))
        self.machine.run("nft delete table ip asleep")


def add_devices(lab: Gateway, name: str, address: str, users: list[str]) -> Client:
    """Adds a machine with a copy of bob's profile for each user."""
    client, member = lab.add_client(name, address), lab.machines[0]
    shutil.copy(member.file("bob-ca.pem"), client.machine.file("/etc/swanctl/x509ca/bob-ca.pem"))

    profile = member.file("bob.conf").read_text()
    copies = {it: profile.replace(" people {", f" {it} {{", 1).replace("id = bob", f"id = {it}") for it in users}
    client.configure("\n".join(text + eap_secret(user, PASSWORD) for user, text in copies.items()))
    return client


def disable_transparent_hugepages() -> None:
    """Applies to all processes that this one starts. Their heaps would grow in steps of 2 MiB, which hide a slow leak."""
    arguments = [ctypes.c_ulong(it) for it in (1, 0, 0, 0)]
    expect(ctypes.CDLL(None).prctl(PR_SET_THP_DISABLE, *arguments) == 0, "cannot disable transparent hugepages")


def build(site: Site, manual: Manual) -> Gateway:
    disable_transparent_hugepages()
    lab = lan.build(site, manual)
    lan.grow(lab)

    first = lab.machines[0]
    first.run("holdfast config export nat.toml")
    first.add_options("nat.toml", NAT_ADDRESSES)
    first.run("holdfast config apply nat.toml")

    rows = [f"{it},{PASSWORD}" for it in [*USERS, *TRAVELLERS, "phone"]]
    first.file("users.csv").write_text("\n".join(["name,password", *rows, ""]))
    first.run("holdfast user import users.csv")

    for machine in lab.machines:
        machine.run("systemctl enable --now holdfast-exporter")
    return lab


def administer(lab: Gateway, day: int) -> None:
    """Changes the configuration on each member in turn, and reads what an administrator would."""
    member, name = lab.machines[day % 2], f"guest{day}"
    member.run(f"""
      holdfast user add {name} --generate-password
      holdfast user passwd {name} --generate-password
      holdfast connection set people --dpd {30 + day % 2}s
      holdfast user remove {name}
      holdfast backup - >/dev/null
      holdfast peer list
    """)
    for machine in lab.machines:
        machine.run(f"curl --silent --fail --output /dev/null {METRICS}")


def change_owner(lab: Gateway, week: int) -> None:
    """Alternates a switchover with two failovers, so that each member sees both."""
    owner = wait_for_owner(*lab.machines)
    standby = next(it for it in lab.machines[:2] if it is not owner)
    if week % 3 == 0:
        owner.run("holdfast switchover")
        wait_for_owner(standby)
        return

    network = network_of(owner.address)
    shell(f"ip link set {owner.cable(network)} nomaster")
    wait_for_owner(standby)
    lab.exchange(lab.web_address, HTTP)
    shell(f"ip link set {owner.cable(network)} master {network}")
    lab.wait_until_ok()


def work_half_a_day(staff: Staff) -> None:
    for _ in range(HOURS_PER_SESSION):
        staff.rekey_child_sas()
        staff.work()
    staff.rekey_ike_sas()


def process_ids(machine: Container) -> list[str]:
    return machine.run(f"systemctl show --value --property=MainPID {' '.join(UNITS)}").split()


def measure(machine: Container) -> Usage:
    usage = {(f"{machine.name} /var/lib/holdfast", "KiB"): int(machine.run("du -sk /var/lib/holdfast").split()[0])}
    for unit, pid in zip(UNITS, process_ids(machine), strict=True):
        # A witness has no guardian.
        if pid == "0":
            continue

        # The pages of the program's file come and go with the page cache.
        memory = re.findall(r"Rss(?:Anon|Shmem):\s+(\d+)", machine.run(f"cat /proc/{pid}/status"))
        usage[f"{machine.name} {unit}", "KiB"] = int(memory[0]) + int(memory[1])
        usage[f"{machine.name} {unit}", "descriptors"] = len(machine.run(f"ls /proc/{pid}/fd").split())
    return usage


def office_life(lab: Gateway) -> None:
    staff, strays = Staff(lab), Strays(lab)
    processes = [process_ids(it) for it in lab.machines]
    days: list[Usage] = []

    for day in range(WORKING_DAYS):
        began = time.monotonic()
        staff.log_in()
        administer(lab, day)
        strays.visit(day)
        work_half_a_day(staff)
        staff.log_out()

        staff.log_in()
        if day < CALM_FROM_DAY and day % DAYS_PER_WEEK == DAYS_PER_WEEK - 1:
            change_owner(lab, day // DAYS_PER_WEEK)
        work_half_a_day(staff)
        staff.log_out()

        lab.wait_until_ok()
        lab.expect_service(lan.FLOATING)
        expect([process_ids(it) for it in lab.machines] == processes, "a process has restarted")
        days.append({key: value for it in lab.machines for key, value in measure(it).items()})

        say(f"  Day {day + 1}: {staff.logins} logins, {staff.rekeys} rekeys; {' '.join(map(str, days[-1].values()))}")
        time.sleep(max(0, began + DAY_S - time.monotonic()))

    lab.end_downloads()
    expect_flat({"with failovers": days[WARM_UP_DAYS:CALM_FROM_DAY], "with one owner": days[CALM_FROM_DAY:]})


PARTS = [office_life]
NEEDS: dict[object, list[object]] = {}
