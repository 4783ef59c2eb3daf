"""The site of docs/lan.md: one machine grows into two and a witness, behind a router that forwards two ports."""

import shutil

from gateway import (
    ALLOW_REAL_TIME,
    DEGRADED,
    PUBLIC,
    START,
    Gateway,
    expect_driver,
    wait_for_owner,
)
from harness.failure import eventually, expect
from harness.manual import Manual
from harness.site import Site

PAGE = "lan.md"
FIRST, FLOATING = "10.0.1.10", "10.0.1.100"
# A veth interface refuses XDP if its peer has this MTU, so the daemon must fall back to af_packet.
JUMBO_MTU = 9000


def forward_ports(lab: Gateway, address: str) -> None:
    """Forwards IKE's ports without state, so that a change applies at once, and masquerades the rest."""
    lab.set_router_rules(f"""
      chain ports {{
        type filter hook prerouting priority raw
        ip daddr {PUBLIC} udp dport {{ 500, 4500 }} ip daddr set {address} notrack
        ip saddr {address} ip daddr != 10.0.0.0/8 udp sport {{ 500, 4500 }} ip saddr set {PUBLIC} notrack
      }}
      chain out {{
        type nat hook postrouting priority srcnat
        ip saddr 10.0.0.0/8 ip daddr != 10.0.0.0/8 snat to {PUBLIC}
      }}""")


def build(site: Site, manual: Manual) -> Gateway:
    lab = Gateway(site, manual, [FIRST, "10.0.1.11", "10.0.1.12"], web="10.0.1.20")
    forward_ports(lab, FIRST)
    vm1 = lab.machines[0]
    vm1.switch_mtu = JUMBO_MTU
    lab.install(vm1)
    manual.follow(START, "Create the gateway").run(vm1, "holdfast init")
    lab.connect()
    lab.expect_service(FIRST)
    expect_driver(vm1, "af_packet")
    return lab


def grow(lab: Gateway) -> None:
    vm1, vm2, vm3 = lab.machines
    lab.install(vm2)
    lab.join(lab.manual.follow(PAGE, "Add a standby"), vm2)
    lab.expect_service(FLOATING)
    forward_ports(lab, FLOATING)
    lab.expect_service(FLOATING)
    lab.boot(vm3)
    vm3.run(ALLOW_REAL_TIME)
    shutil.copy(next(vm3.debian.glob("holdfast-witness_*.deb")), vm3.file("."))
    steps = lab.manual.follow(PAGE, "Add a witness")
    steps.run(vm3, "apt install")
    expect("librte" not in vm3.run("dpkg --status holdfast-witness"), "the witness's package needs DPDK")
    lab.join(steps, vm3)
    lab.wait_until_ok()
    steps.run(vm1, "holdfast status")
    for machine in lab.machines:
        machine.expect_confined("holdfastd")
    # These downloads use the first machine's own address, which cannot fail over.
    lab.end_downloads()
    lab.start_downloads()
    lab.expect_only_services_reachable()


def failover(lab: Gateway) -> None:
    vm1, vm2, _ = lab.machines
    steps = lab.manual.follow(PAGE, "Test a failover")
    lab.power_off(wait_for_owner(vm1))
    lab.expect_service(FLOATING)
    eventually(lambda: vm2.run("holdfast status", codes=(DEGRADED,)))
    steps.start(vm2, "holdfast status").finish(codes=(DEGRADED,))
    lab.boot(vm1)
    lab.wait_until_ok()
    lab.expect_only_services_reachable()
    steps.run(vm2, "holdfast switchover")
    wait_for_owner(vm1)
    lab.expect_service(FLOATING)
    lab.wait_until_ok()


def crash(lab: Gateway) -> None:
    """Kills the owner's daemon, whose kernel must not reset the flows that it leaves behind."""
    wait_for_owner(*lab.machines).run("systemctl kill --signal=KILL holdfastd")
    lab.expect_service(FLOATING)
    lab.wait_until_ok()


PARTS = [grow, failover, crash]
NEEDS = {failover: [grow], crash: [grow]}
