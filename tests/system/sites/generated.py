"""The cluster that the Ansible role and the example container run: three members and a target, from generated files."""

from collections.abc import Sequence

from gateway import wait_for_owner
from harness.clients import Client
from harness.container import Container
from harness.failure import eventually
from harness.site import Machine, Site
from lab import NEW

COMMON, CLIENT, ADMIN = "198.51.100.100", "10.77.0.5", "10.99.0.20"
MEMBER_PORTS = {f"m{it}": {"management": f"10.99.0.{it}", "outside": None, "inside": None} for it in (1, 2, 3)}
TARGET_PORTS: dict[str, str | None] = {"management": "10.99.0.11", "inside": "192.0.2.11"}
GENERATE = f"""
holdfast cluster new lab --member m1=10.99.0.1 --member m2=10.99.0.2 --member m3=10.99.0.3 \
  --common {COMMON}/24 --inside 192.0.2.100/24 --ports net_af_packet0,iface=eth1,net_af_packet1,iface=eth2 \
  --target web1=192.0.2.11 --connection road=10.77.0.0/16
"""


def generate(site: Site) -> Machine:
    """Creates the networks and the administrator's machine, which has the cluster's files in `lab`."""
    for network in "management", "outside", "inside":
        site.add_network(network)
    admin = site.add_machine("admin", {"management": ADMIN, "outside": "198.51.100.7"}, NEW)
    admin.run(GENERATE)
    for name, ports in MEMBER_PORTS.items():
        options = f'[cluster]\ntiming = "relaxed"\n\n[targets]\nlisten = "{ports["management"]}:7001"'
        admin.add_options(f"lab/{name}/holdfast.toml", options)
    return admin


def connect(admin: Machine) -> None:
    """Makes the administrator's machine a VPN client."""
    admin.run(f"ip address add {CLIENT}/32 dev lo")
    client = Client(admin, "lab", COMMON)
    client.configure(admin.file("lab/peers/road/swanctl.conf").read_text())
    eventually(client.connect)


def make_owner(members: Sequence[Container], number: int) -> None:
    def switch_over() -> None:
        owner = wait_for_owner(*members)
        if owner is not members[number - 1]:
            owner.run(f"holdfast switchover --to {number}")

    eventually(switch_over)
