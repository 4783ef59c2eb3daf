"""An office network with a cluster from `holdfast init`, for the sites that run other products' servers."""

from gateway import LAPTOP, router_of
from harness.failure import eventually, expect
from harness.site import Machine, Site
from lab import CONFIG, NEW

FLOATING, RESOLVER = "10.0.1.100", "10.0.1.53"
# A host in a second network of the office.
ROUTED = "10.0.2.7"
# The hosts that the laptop can reach only through its tunnel.
SERVERS = "10.0.1.0/26"
DOMAIN = "office.example.org"


def add_router(site: Site) -> Machine:
    networks: dict[str, str | None] = {"internet": router_of(LAPTOP), "lan": router_of(FLOATING), "annex": router_of(ROUTED)}
    for name in networks:
        site.add_network(name)
    router = site.add_host("router", networks, "sysctl -q -w net.ipv4.ip_forward=1")
    router.run(f"ip rule add iif eth0 to {SERVERS} prohibit")
    # The annex announces the usual MSS, so only path MTU discovery gets full-size packets there.
    router.run("ip link set eth2 mtu 1280")
    return router


def wait_for_owner(members: list[Machine]) -> Machine:
    def find() -> Machine:
        owners = [it for it in members if it.init and it.ask("status")["role"] == "owner"]
        expect(owners, "no member is the owner")
        return owners[0]

    return eventually(find)


def add_host(site: Site, name: str, address: str) -> Machine:
    network = {LAPTOP: "internet", ROUTED: "annex"}.get(address, "lan")
    machine = site.add_host(name, {network: address}, f"ip route add default via {router_of(address)}")
    machine.append("/etc/hosts", f"127.0.0.1 localhost\n{address} {name}.{DOMAIN} {name}\n{FLOATING} vpn.example.org")
    machine.append("/etc/resolv.conf", f"nameserver {RESOLVER}")
    return machine


def start_daemon(member: Machine) -> None:
    """The emulated systemd reads no drop-in, which the unit needs to share an interface."""
    member.run(f"mkdir -p /run/holdfast; holdfastd --config {CONFIG} </dev/null >{member.disk}/holdfastd.log 2>&1 &")
    eventually(lambda: member.run("holdfast config log"))


def start_cluster(site: Site) -> list[Machine]:
    members = [add_host(site, f"vm{number + 1}", f"10.0.1.1{number}") for number in range(3)]
    for member in members:
        member.run(f"apt install {site.package(NEW)}")

    first, *others = members
    first.run(f"holdfast init --public vpn.example.org --floating {FLOATING} --no-start")
    start_daemon(first)
    wait_for_owner(members[:1])
    for member in others:
        invitation = first.start("holdfast cluster invite")
        joining = member.start(invitation.wait_for(r"(holdfast join \S+)\n")[1] + " --no-start")
        joining.wait_for("waiting until you start")
        start_daemon(member)
        joining.finish()
        invitation.finish()
    return members
