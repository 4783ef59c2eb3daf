"""The surroundings of the gateways that docs/start.md, lan.md and cloud.md set up.

    laptop --+                      +-- vm1, vm2, vm3: containers with systemd and the package
    visitor -+-- internet - router -+
    far -----+                      +-- web

No host knows about Holdfast, all offloads are at their defaults, and `far` has no route to private addresses.
The laptop keeps its tunnel, whereas the visitor logs in again after every step.
"""

import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from harness.clients import (
    Client,
    Download,
    eap_secret,
    fetch,
    start_web_server,
    traffic,
)
from harness.container import Container
from harness.failure import eventually, expect
from harness.honesty import expect_if_ok
from harness.manual import Manual, Procedure
from harness.router import NAME, set_rules, start_dns_server
from harness.site import Machine, Site, say

START = "start.md"
PUBLIC, LAPTOP, FAR = "203.0.113.10", "198.51.100.7", "192.0.2.80"
VISITOR = "198.51.100.8"
# The router's ports towards the internet.
UPLINKS = "eth0, eth1"
HTTP, SSH, CLUSTER = 80, 22, 7000
PASSWORD = "of no value 1"
DEGRADED = 3
CAP_SYS_ADMIN = 21
# A container may be unable to apply the unit's LimitRTPRIO. Several members on one busy machine need real-time
# scheduling to keep their lease. A single member runs with the unit unchanged.
ALLOW_REAL_TIME = """install -D -m 644 /dev/stdin /etc/systemd/system/holdfastd.service.d/real-time.conf <<END
[Service]
CapabilityBoundingSet=CAP_SYS_NICE
END"""


def router_of(address: str) -> str:
    return address.rpartition(".")[0] + ".1"


def network_of(address: str) -> str:
    return "n" + address.rpartition(".")[0]


def is_open(machine: Machine, address: str, port: int) -> bool:
    return machine.run(f"{traffic(machine)} knock {address} {port}").strip() == "open"


def one_to_one_nat(address: str) -> str:
    return f"""
      chain in {{ type nat hook prerouting priority dstnat; ip daddr {PUBLIC} dnat to {address}; }}
      chain out {{
        type nat hook postrouting priority srcnat
        ip saddr {address} ip daddr != {{ 10.0.0.0/8, 169.254.0.0/16 }} snat to {PUBLIC}
      }}"""


class Gateway:
    is_full_tunnel = True
    # The address from which the internet sees the users.
    egress = PUBLIC

    def __init__(
        self, site: Site, manual: Manual, machines: list[str], web: str, link_of: Callable[[str], str] = network_of
    ) -> None:
        """`machines` and `web` are addresses. The router connects their /24 networks.

        `link_of` names the switch of a machine.
        """
        self.site, self.manual, self.web_address = site, manual, web
        ports: dict[str, str | None] = {network_of(it): router_of(it) for it in [LAPTOP, FAR]}
        ports |= {link_of(it): router_of(it) for it in machines} | {network_of(web): router_of(web)}
        for network in ports:
            site.add_network(network)
        self.router = site.add_host("router", ports, "sysctl -q -w net.ipv4.ip_forward=1")
        start_dns_server(self.router, FAR)
        self.web = self.add_host("web", web, route="default")
        self.far = self.add_host("far", FAR, route="203.0.113.0/24")
        self.client, self.visitor = self.add_client("laptop", LAPTOP), self.add_client("visitor", VISITOR)
        self.laptop = self.client.machine
        # The visitor stays without IPv6, and must get along with the same profile.
        self.laptop.run("sysctl -q -e -w net.ipv6.conf.{all,default}.disable_ipv6=0")
        for server in self.web, self.far:
            start_web_server(server, str(HTTP))
        self.machines = [
            Container(site, f"vm{number}", {link_of(it): it}, router_of(it))
            for number, it in enumerate(machines, 1)
        ]
        # The connections that stand for an administrator's SSH sessions, to each running machine.
        self.sessions: dict[Container, Download] = {}
        self.downloads: list[Download] = []
        self.is_router_change_pending = False
        self.is_visit_due = False
        manual.after_step = self.check_step

    def add_client(self, name: str, address: str) -> Client:
        machine = self.add_host(name, address, route=PUBLIC)
        machine.append("/etc/hosts", f"{PUBLIC} vpn.example.org")
        return Client(machine, "people", self.web_address)

    def add_host(self, name: str, address: str, route: str) -> Machine:
        ports: dict[str, str | None] = {network_of(address): address}
        return self.site.add_host(name, ports, f"ip route add {route} via {router_of(address)}")

    def set_router_rules(self, chains: str) -> None:
        set_rules(self.router, UPLINKS, chains)

    @contextmanager
    def router_change_pending(self) -> Iterator[None]:
        """Marks the steps during which the router still leads to the wrong address, which no gateway can know."""
        self.is_router_change_pending = True
        yield
        self.is_router_change_pending = False
        self.check_step()

    def servers(self) -> dict[str, str]:
        """Returns the names and addresses of the servers that users reach through the tunnel."""
        return {"web": self.web_address} | ({"far": FAR} if self.is_full_tunnel else {})

    def check_step(self) -> None:
        """Checks each machine's own traffic, and that a new login works if the status is OK."""
        for machine, session in self.sessions.items():
            session.expect_progress()
            machine.run(fetch(self.web_address, HTTP))
            if not self.is_router_change_pending:
                machine.run(fetch(NAME, HTTP))
        if not self.is_router_change_pending:
            self.is_visit_due = not expect_if_ok(self.sessions, self.visit)

    def visit(self, member: Machine) -> None:
        ca = self.visitor.machine.file("/etc/swanctl/x509ca/visitor-ca.pem")
        if not ca.exists():
            member.run(f"echo {PASSWORD} | holdfast user add visitor --profile strongswan")
            shutil.copy(member.file(ca.name), ca)
            self.visitor.configure(member.file("visitor.conf").read_text() + eap_secret("visitor", PASSWORD))
            (server,) = re.findall(r'(?m)^dns = \["([^"]+)"', member.run("holdfast config show"))
            self.visitor.machine.file("/etc/resolv.conf").write_text(f"nameserver {server}\n")
        self.visitor.visit("\n".join([f"getent ahostsv4 {NAME}", *(fetch(it, HTTP) for it in self.servers().values())]))

    def boot(self, machine: Container) -> None:
        machine.boot()
        machine.run(f"systemd-run --same-dir {traffic(machine)} serve {machine.name} {SSH}")
        eventually(lambda: expect(is_open(self.web, machine.address, SSH), f"{machine.name} does not answer"))
        self.sessions[machine] = Download(self.web, machine.address, SSH, machine.name)

    def install(self, machine: Container) -> None:
        self.boot(machine)
        if len(self.machines) > 1:
            machine.run(ALLOW_REAL_TIME)
        self.manual.follow(START, "Install the package").run(machine, "apt install")

    def power_off(self, machine: Container) -> None:
        self.sessions.pop(machine).finish()
        say(f"    {machine.name} loses its power")
        machine.power_off()

    def add_user(self, steps: Procedure) -> None:
        step = steps.start(self.machines[0], "holdfast user add")
        step.job.type(PASSWORD)
        step.finish()

    def connect(self) -> None:
        """Adds the user bob, logs the laptop in with his unchanged profile, and starts the downloads."""
        steps = self.manual.follow(START, "Connect from Linux")
        self.add_user(steps)
        for name in "bob.conf", "bob-ca.pem":
            shutil.copy(self.machines[0].file(steps.quote(name)), self.laptop.file(name))
        self.laptop.append("/etc/swanctl/swanctl.conf", "include conf.d/*.conf")
        expect(not is_open(self.laptop, self.web_address, HTTP), "the laptop needs no tunnel")
        steps.run(self.laptop, "cp bob-ca.pem", PASSWORD=PASSWORD)
        self.client.logins_expected = self.client.logins()
        self.start_downloads()

    def join(self, steps: Procedure, machine: Container) -> None:
        invitation = steps.start(self.machines[0], "holdfast cluster invite")
        token = invitation.job.wait_for(r"holdfast join (\S+)\n")[1]
        steps.run(machine, "holdfast join", TOKEN=token)
        invitation.finish()

    def start_downloads(self) -> None:
        self.downloads = [Download(self.laptop, address, HTTP, name) for name, address in self.servers().items()]

    def end_downloads(self) -> None:
        while self.downloads:
            say(f"  The download is {self.downloads.pop().finish()}.")

    def finish_download(self) -> None:
        self.end_downloads()
        for machine, session in self.sessions.items():
            say(f"  The session to {machine.name} is {session.finish()}.")

    def exchange(self, address: str, port: int) -> tuple[str, str]:
        """Tries ICMP, TCP and UDP through the tunnel. Returns the source address and TCP port that the server saw."""
        self.laptop.run(f"ping -n -c 1 -w 10 {address}")
        source, source_port = self.laptop.run(f"{traffic(self.laptop)} echo {address} {port}").strip().split(":")
        return source, source_port

    def expect_sessions(self) -> None:
        for machine, session in self.sessions.items():
            session.expect_progress()
            self.web.run(f"{traffic(self.web)} echo {machine.address} {SSH}")

    def expect_service(self, nat_address: str) -> None:
        """Checks that the tunnel and all open connections have survived, and that new ones work."""
        for download in self.downloads:
            download.expect_progress()
        self.expect_sessions()
        for server in self.servers().values():
            expected = self.egress if server == FAR else nat_address
            source, _ = self.exchange(server, HTTP)
            expect(source == expected, f"{server} sees the laptop as {source} instead of {expected}")
        self.client.expect_same_tunnel()

    def expect_only_services_reachable(self) -> None:
        """Checks that the laptop reaches a service on each machine, but not the cluster's port."""
        for machine in self.sessions:
            self.exchange(machine.address, SSH)
            self.expect_hidden(self.web, machine.address, CLUSTER)

    def expect_hidden(self, neighbor: Machine, address: str, port: int) -> None:
        """Checks that the laptop cannot reach a port that is open to a host of the site."""
        eventually(lambda: expect(is_open(neighbor, address, port), f"{address}:{port} is closed to {neighbor.name}"))
        expect(not is_open(self.laptop, address, port), f"the laptop reaches {address}:{port}")

    def wait_until_ok(self) -> None:
        eventually(lambda: [it.run("holdfast status") for it in self.sessions])
        if self.is_visit_due:
            self.check_step()


def wait_for_owner(*machines: Container) -> Container:
    """Waits until one of the machines is the owner."""

    def find() -> Container:
        owners = [it for it in machines if it.ask("status")["role"] == "owner"]
        expect(owners, f"none of {[it.name for it in machines]} is the owner")
        return owners[0]

    return eventually(find)


def expect_sharing(machine: Container) -> None:
    """Checks that the daemon shares the interface, and that it has neither hugepages nor CAP_SYS_ADMIN."""
    pid = machine.run("systemctl show --value --property=MainPID holdfastd").strip()
    eventually(lambda: machine.run(f"journalctl _PID={pid} | grep 'eth0 is shared with the kernel through af_packet'"))
    eventually(lambda: machine.expect_confined("holdfastd"))
    machine.expect_confined("holdfast-guardian")
    status = dict(it.split(":", 1) for it in machine.run(f"cat /proc/{pid}/status").splitlines())
    expect(not int(status["CapBnd"], 16) >> CAP_SYS_ADMIN & 1, "the daemon may use CAP_SYS_ADMIN")
    expect(status.get("HugetlbPages", "0").split()[0] == "0", "the daemon uses hugepages")
