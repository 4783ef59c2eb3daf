"""A cluster from `holdfast cluster new`, with a second link, agents, health checks, services and a user.

The lab knows which machines are members, and checks what an operator and the users would see.
"""

from harness.clients import Client, Download, eap_secret, fetch, start_web_server
from harness.failure import eventually, expect
from harness.honesty import expect_if_ok
from harness.manual import Manual
from harness.site import Machine, Site, say

# The versions in the package names of docs/upgrade.md.
OLD, NEW = "0.3.0", "0.4.0"
OPERATE = "operate.md"
CONFIG = "/etc/holdfast/holdfast.toml"
COMMON, SERVICE = "198.51.100.100", "203.0.113.8"
PORTS = "net_af_packet0,iface=eth1,net_af_packet1,iface=eth2"
TARGETS = ["web1", "web2"]
# The ports of the services `shop`, on both targets, and `files`, on web2.
SHOP, FILES = 80, 8080
PASSWORD = "of no value 1"
# The arguments of `holdfast cluster new` other than the members.
NETWORK = (
    f"--common {COMMON}/24 --inside 192.0.2.100/24 --ports {PORTS} "
    "--target web1=192.0.2.11 --target web2=192.0.2.12 --connection road=10.77.0.0/16"
)
# The machine that runs the site may be busy.
TIMING = '[cluster]\ntiming = "relaxed"'

CLUSTER_WIDE = f"""
[ike]
local_id = ["{COMMON}", "vpn.example.org"]

[[credential]]
name = "gateway"
certificate_file = "gateway.pem"
key_file = "gateway.key"

[[pool]]
name = "people"
addresses = ["10.9.0.0/24"]

[[connection]]
name = "people"
auth = "eap"
pool = "people"
local_ts = ["{SERVICE}/32"]

[[user]]
name = "bob"
password = "{PASSWORD}"

[[user]]
name = "visitor"
password = "{PASSWORD}"

[[service]]
name = "shop"
addresses = ["{COMMON}", "{SERVICE}"]
protocols = ["tcp"]
ports = [{SHOP}]
targets = ["web1", "web2"]
check = "http:{SHOP}/health"

[[service]]
name = "files"
addresses = ["{COMMON}", "{SERVICE}"]
protocols = ["tcp"]
ports = [{FILES}]
targets = ["web2"]
check = "tcp:{FILES}"
"""

GATEWAY_CERTIFICATE = """
openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -days 3650 -subj "/CN=Example VPN CA" \\
  -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign \\
  -keyout company.key -out company.pem
openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -days 730 -subj /CN=vpn.example.org \\
  -CA company.pem -CAkey company.key -addext basicConstraints=CA:FALSE \\
  -addext subjectAltName=DNS:vpn.example.org,IP:198.51.100.100 \\
  -addext extendedKeyUsage=serverAuth -keyout gateway.key -out gateway.pem
cat company.pem >>gateway.pem
"""


def local_options(host: int) -> str:
    """Returns the options with which a member runs health checks and accepts agents."""
    return f"""{TIMING}

[inside]
address = "192.0.2.{200 + host}"
kernel = "hfinside"

[targets]
listen = "10.99.0.{host}:7001"
"""


def export(member: Machine) -> str:
    member.run("rm -f changed.toml; holdfast config export changed.toml")
    return member.file("changed.toml").read_text()


def apply(member: Machine, configuration: str, hazard: str = "") -> None:
    """Applies an edited copy of what `export` has returned, and accepts `hazard`."""
    member.file("changed.toml").write_text(configuration)
    member.run("holdfast config apply changed.toml" + (f" --accept {hazard}" if hazard else ""))


class Lab:
    def __init__(self, site: Site, manual: Manual) -> None:
        self.site, self.manual = site, manual
        # The running members, by their IDs.
        self.members: dict[int, Machine] = {}
        self.clients: list[Client] = []
        self.download: Download | None = None
        # The client that logs in again after every step.
        self.visitor: Client | None = None
        self.is_visit_due = False
        manual.after_step = self.check_step
        for network in "management", "second", "outside", "inside":
            site.add_network(network)
        self.workstation = site.add_machine("admin", {"management": "10.99.0.30"}, NEW)
        self.targets = [self.add_target(name, 11 + at) for at, name in enumerate(TARGETS)]

    def add_target(self, name: str, host: int) -> Machine:
        ports = {"management": f"10.99.0.{host}", "inside": f"192.0.2.{host}"}
        target = self.site.add_machine(name, {**ports, "second": f"10.98.0.{host}"}, NEW)
        target.at_boot = (
            "sysctl -q -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2\n"
            f"ip address add {COMMON}/32 dev lo; ip address add {SERVICE}/32 dev lo\n"
        )
        target.run(target.at_boot)
        start_web_server(target, f"{SHOP} {FILES}")
        return target

    def new_machine(self, host: int, version: str = NEW) -> Machine:
        """Boots an empty machine for a member, with the package installed."""
        ports = {"management": f"10.99.0.{host}", "outside": None, "inside": None}
        return self.site.add_machine(f"m{host}", {**ports, "second": f"10.98.0.{host}"}, version)

    def write_cluster_wide_sections(self, directory: str) -> None:
        """Completes the files that `holdfast cluster new` has written for a member."""
        admin, file = self.workstation, f"{directory}/holdfast.toml"
        admin.run(f"[ -e gateway.pem ] || {{ {GATEWAY_CERTIFICATE} }}; cp gateway.* {directory}")
        admin.add_options(file, f'[addresses]\nservice = ["{COMMON}", "{SERVICE}"]')
        admin.append(file, CLUSTER_WIDE)

    def connect_clients(self) -> None:
        """Connects the peer `road` with its key, and the user bob with his password."""
        road = self.site.add_machine("road", {"outside": "198.51.100.7"})
        road.run("ip address add 10.77.0.5/32 dev lo")
        self.clients = [Client(road, "lab", COMMON), self.add_client("laptop", "198.51.100.8", "bob")]
        self.clients[0].configure(self.workstation.file("lab/peers/road/swanctl.conf").read_text())
        self.reconnect_clients()

    def add_client(self, name: str, address: str, user: str) -> Client:
        client, owner = Client(self.site.add_machine(name, {"outside": address}), "people", SERVICE), self.owner()
        owner.run(f"holdfast client profile people --for strongswan --user {user} --server {COMMON} --output {user}.conf")
        self.workstation.run(f"scp company.pem {name}:/etc/swanctl/x509ca/")
        client.configure(owner.file(f"{user}.conf").read_text() + eap_secret(user, PASSWORD))
        return client

    def check_step(self) -> None:
        """Checks the members' own traffic, and that a new login reaches a service if the status is OK."""
        pings = [f"ping -n -c 1 -w 10 {it.ports['management']}" for it in self.members.values()]
        self.workstation.run("\n".join(pings))
        self.is_visit_due = not expect_if_ok(self.members.values(), self.visit)

    def visit(self, _: Machine) -> None:
        self.visitor = self.visitor or self.add_client("visitor", "198.51.100.9", "visitor")
        self.visitor.visit(fetch(SERVICE, FILES))

    def reconnect_clients(self) -> None:
        """Logs the clients in, and starts the download that must survive from here on."""
        for client in self.clients:
            client.connect()
        self.download = Download(self.clients[0].machine, COMMON, FILES, "web2")

    def expect_tunnels_deleted(self) -> None:
        """Checks that the cluster has no SAs, as after a disaster, and logs the clients in again."""
        self.wait_for_status()
        expect(self.owner().ask("status")["ike_sas"] == 0, "the cluster has kept SAs")
        self.reconnect_clients()
        self.expect_service()

    def finish_download(self) -> None:
        if self.download:
            say(f"  The download is {self.download.finish()}.")
        self.download = None

    def owner_id(self) -> int:
        """Waits until a running member is the owner."""

        def find() -> int:
            roles = {it: machine.ask("status")["role"] for it, machine in self.members.items()}
            owners = [it for it, role in roles.items() if role == "owner"]
            expect(len(owners) == 1, f"the members' roles are {roles}")
            return owners[0]

        return eventually(find)

    def owner(self) -> Machine:
        return self.members[self.owner_id()]

    def make_owner(self, member: int) -> None:
        if self.owner_id() != member:
            self.owner().run(f"holdfast switchover --to {member}")
            self.wait_for_status()

    def lose(self, member: int) -> Machine:
        say(f"    member {member} loses its power")
        machine = self.members.pop(member)
        machine.power_off()
        return machine

    def wait_for_status(self) -> None:
        """Waits until every member lists the lab's members and reports OK, or DEGRADED for two."""
        is_pair = len(self.members) == 2

        def look() -> None:
            for machine in self.members.values():
                text = machine.run("holdfast status", codes=(3,) if is_pair else (0,))
                expect(text.startswith("DEGRADED" if is_pair else "OK"), text)
                status = machine.ask("status")
                expect(len(status["problems"]) == is_pair, text)
                listed = {it["member"] for it in status["cluster"]["members"]}
                expect(listed == set(self.members), f"{machine.name} lists the members {listed}")

        eventually(look)
        if self.is_visit_due:
            self.check_step()

    def expect_service(self) -> None:
        """Checks that the tunnels and the download have survived, and that new connections work."""
        if self.download:
            self.download.expect_progress()
        for client in self.clients:
            client.expect_same_tunnel()
            client.reach(SHOP, TARGETS)
            client.reach(FILES, ["web2"])

    def check(self) -> None:
        """Checks the cluster after a procedure."""
        self.wait_for_status()
        if not self.site.has_two_releases:
            for machine in self.members.values():
                machine.expect_confined("holdfastd")
        self.expect_service()

    def fail_over(self) -> None:
        """Cuts the owner's power, checks the service, and boots the machine again."""
        member = self.owner_id()
        machine = self.lose(member)
        self.owner_id()
        self.expect_service()
        machine.boot()
        self.members[member] = machine

    def drill(self, without_first_link: bool = False) -> None:
        """Checks that the cluster survives a failover, optionally after the first link has failed."""
        if without_first_link:
            say("    the management switch fails")
            self.site.set_switch("management", is_on=False)
            eventually(lambda: self.owner().run("holdfast status", codes=(3,)))
            self.expect_service()
        self.fail_over()
        self.site.set_switch("management", is_on=True)
        self.check()
