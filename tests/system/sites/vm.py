"""The site of docs/start.md: one virtual machine with one address, behind 1:1 NAT."""

import re
import subprocess

from gateway import (
    FAR,
    HTTP,
    SSH,
    START,
    Gateway,
    expect_sharing,
    is_open,
    network_of,
    one_to_one_nat,
)
from harness.advice import advice
from harness.clients import start_web_server, traffic
from harness.container import HUGEPAGES, Container
from harness.failure import eventually, expect
from harness.manual import Manual
from harness.site import Site, say, shell
from network_changes import RENUMBERED, follow, ipv6
from restoring import reinstall, timer

OWN, WEB = "10.0.1.10", "10.0.1.20"
POOL_ADDRESS = "10.213.0.1"
DROP_IN = "/etc/systemd/system/holdfastd.service.d/backup.conf"
# The daemon's memory, and the filter for its ports.
STORED_DESCRIPTORS = 2
# A server on the site's router, which stands for a provider's metadata service.
LINK_LOCAL = "169.254.77.1"
# The network passes only the machine's own addresses.
SOURCE_CHECK = f"""nft -f - <<END
table bridge check {{
  chain in {{
    type filter hook prerouting priority 0
    iifname CABLE ether saddr != MAC drop
    iifname CABLE ip saddr != {{ {OWN}, {RENUMBERED} }} drop
    iifname CABLE arp saddr ip != {{ {OWN}, {RENUMBERED} }} drop
  }}
}}
END"""
DOCKER = """
ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
sysctl -q -w net.ipv4.ip_forward=1
nft -f - <<END
table ip filter {
  chain FORWARD {
    type filter hook forward priority filter; policy drop
    oifname docker0 ct state related,established accept
    iifname docker0 accept
  }
}
table ip nat {
  chain DOCKER { iifname != docker0 tcp dport 8080 dnat to 172.17.0.2:80; }
  chain PREROUTING { type nat hook prerouting priority dstnat; fib daddr type local jump DOCKER; }
  chain POSTROUTING { type nat hook postrouting priority srcnat; ip saddr 172.17.0.0/16 oifname != docker0 masquerade; }
}
END"""
FIREWALL = f"""nft -f - <<END
table inet guard {{
  chain input {{
    type filter hook input priority filter; policy drop
    ct state related,established accept
    iifname lo accept
    iifname eth0 meta l4proto {{ tcp, udp }} th dport {SSH} accept
  }}
}}
END"""
# The settings that a stopped daemon must leave as it found them, apart from the routes to peers.
NETWORK_STATE = """
ip -brief link; ip link show eth0; ip -4 address; ip -4 route show table all; ip rule
tc qdisc show; nft list ruleset; sysctl net.ipv4.conf net.ipv4.ip_local_reserved_ports
"""


class OneMachine(Gateway):
    def __init__(self, site: Site, manual: Manual) -> None:
        super().__init__(site, manual, [OWN], WEB)
        self.vm = self.machines[0]
        self.set_router_rules(one_to_one_nat(OWN))
        cable = self.vm.cable(network_of(OWN))
        shell(SOURCE_CHECK.replace("CABLE", cable).replace("MAC", self.vm.mac()))
        self.install(self.vm)
        self.untouched = network_state(self.vm)


def network_state(vm: Container) -> str:
    # The machine has no ethtool, which shows that Holdfast needs none.
    offloads = subprocess.check_output(f"nsenter --net --target {vm.pid} ethtool -k eth0".split(), text=True)
    return vm.run(NETWORK_STATE) + offloads


def build(site: Site, manual: Manual) -> OneMachine:
    lab = OneMachine(site, manual)
    manual.follow(START, "Create the gateway").run(lab.vm, "holdfast init")
    lab.add_user(manual.follow(START, "Add a user"))
    lab.connect()
    lab.expect_service(OWN)
    expect_sharing(lab.vm)
    return lab


def check(lab: OneMachine) -> None:
    steps = lab.manual.follow(START, "Check the gateway")
    lab.wait_until_ok()
    steps.run(lab.vm, "holdfast status")
    _, port = lab.exchange(WEB, HTTP)
    steps.run(lab.vm, "holdfast sessions", PORT=port)
    other = lab.vm.run(f"holdfast sessions --address {OWN} --port {SSH}", codes=(0, 1))
    expect("bob" not in other, f"bob is named for a port that he never had:\n{other}")


def access(lab: OneMachine) -> None:
    lab.expect_only_services_reachable()
    lab.router.run(f"ip address add {LINK_LOCAL}/32 dev lo")
    start_web_server(lab.router, str(HTTP))
    lab.expect_hidden(lab.vm, LINK_LOCAL, HTTP)


def renew(lab: OneMachine) -> None:
    def serials() -> set[str]:
        return set(lab.laptop.run("swanctl --list-certs --subject vpn.example.org | grep serial").splitlines())

    before = serials()
    lab.manual.follow(START, "Renew the certificate").run(lab.vm, "holdfast credential renew")
    lab.expect_service(OWN)
    lab.end_downloads()
    lab.laptop.run("swanctl --flush-certs")
    lab.client.connect()
    expect(serials() - before, "the gateway still shows its previous certificate")
    lab.start_downloads()


def child_sas(lab: OneMachine) -> set[str]:
    spis = set(re.findall(r"^ +(?:in|out) +([0-9a-f]{8})", lab.laptop.run("swanctl --list-sas"), re.MULTILINE))
    expect(spis, "the laptop has no Child SA")
    return spis


def replace_daemon(lab: OneMachine, command: str) -> None:
    say(f"    {command}")
    show = "systemctl show --value --property=MainPID holdfastd"
    previous = int(lab.vm.run(show))
    lab.vm.run(command)
    eventually(lambda: expect(int(lab.vm.run(show)) not in (0, previous), "no new daemon runs"))
    lab.wait_until_ok()


def restart(lab: OneMachine) -> None:
    """The SAs and the translated downloads survive a restart, a crash and an upgrade of the package."""
    before = child_sas(lab)
    for command in (
        "systemctl restart holdfastd",
        "systemctl kill --signal=KILL holdfastd",
        "dpkg --install holdfast_*.deb; systemctl daemon-reexec; systemctl restart holdfast-host holdfastd",
    ):
        replace_daemon(lab, command)
        lab.expect_service(OWN)
        lab.exchange(OWN, SSH)
        expect_sharing(lab.vm)
        expect(child_sas(lab) == before, "the tunnel was rekeyed")
        stored = int(lab.vm.run("systemctl show --value --property=NFileDescriptorStore holdfastd"))
        expect(stored == STORED_DESCRIPTORS, f"systemd holds {stored} descriptors")


def restore(lab: OneMachine) -> None:
    """A restored data directory retires the keys, although systemd has kept the daemon's memory."""

    def restart_after(command: str) -> None:
        lab.vm.file(DROP_IN).write_text(f"[Service]\nExecStartPre=+sh -ec '{command}'\n")
        replace_daemon(lab, "systemctl daemon-reload; systemctl restart holdfastd")
        lab.vm.run(f"rm {DROP_IN}; systemctl daemon-reload")
        eventually(lambda: lab.exchange(WEB, HTTP))

    lab.end_downloads()
    before = child_sas(lab)
    restart_after("cp -a /var/lib/holdfast /var/lib/backup")
    expect(child_sas(lab) == before, "the tunnel was rekeyed")
    restart_after("find /var/lib/holdfast -mindepth 1 -delete; cp -a /var/lib/backup/. /var/lib/holdfast")
    expect(child_sas(lab) - before, "the keys of the backup are still in use")
    lab.start_downloads()


def stop(lab: OneMachine) -> None:
    """Stops the daemon. Its keys and NAT mappings end, because systemd frees the daemon's memory."""

    def expect_recovery() -> None:
        lab.expect_sessions()
        lab.wait_until_ok()
        eventually(lambda: lab.exchange(WEB, HTTP))
        lab.expect_service(OWN)
        lab.exchange(OWN, SSH)
        expect_sharing(lab.vm)

    lab.end_downloads()
    before = child_sas(lab)
    say("    the daemon stops")
    lab.vm.run("systemctl stop holdfastd")
    lab.expect_sessions()
    lab.vm.run(f"! ip route get {POOL_ADDRESS}")
    lab.vm.run(f"holdfast host remove-routes; ip route get {POOL_ADDRESS}")
    # This unit runs at boot, before the network starts.
    lab.vm.run(f"systemctl restart holdfast-host; ! ip route get {POOL_ADDRESS}")
    lab.vm.run("holdfast host remove-routes")
    changes = set(network_state(lab.vm).splitlines()) ^ set(lab.untouched.splitlines())
    expect(not changes, f"the daemon has left changes behind: {sorted(changes)}")
    say("    the daemon starts without its drop-in")
    lab.vm.run("rm /etc/systemd/system/holdfastd.service.d/shared-interface.conf; systemctl daemon-reload")
    lab.vm.run("! systemctl start holdfastd")
    fix = "holdfast host allow-sharing"
    eventually(lambda: lab.vm.run(f"journalctl --unit holdfastd | grep '{fix}'"))
    expect(fix in lab.vm.run("holdfast doctor", codes=(1, 3)), "doctor does not name the drop-in")
    lab.vm.run(f"{fix}; systemctl restart holdfastd")
    expect_recovery()
    expect(child_sas(lab) - before, "the keys from before the stop are still in use")
    lab.start_downloads()


def networks(lab: OneMachine) -> None:
    """The user reaches a NIC that is added later. `status` and `doctor` name what prevents that."""
    second, server = "10.114.0.2", "10.114.0.3"
    # The kernel refuses all changes to a table that another process owns.
    owner = '(echo "add table ip holdfast { flags owner; }"; sleep infinity) | nft --interactive'
    # An earlier daemon may have left its table behind.
    lab.vm.run("nft 'add table ip holdfast; delete table ip holdfast'")
    lab.vm.run(f"systemd-run --unit owner sh -c '{owner}'")
    eventually(lambda: lab.vm.run("nft list table ip holdfast | grep owner"))
    assert lab.web.init
    shell(f"ip link add private netns {lab.vm.pid} type veth peer private netns {lab.web.init.pid}")
    for machine, address in (lab.web, server), (lab.vm, second):
        machine.run(f"ip address add {address}/20 dev private; ip link set private up")
    with advice(lab.vm, "kernel_setup_failed"):
        lab.vm.run("systemctl stop owner")
    expect(eventually(lambda: lab.exchange(server, HTTP))[0] == second, "the server sees another address")
    lab.vm.run("nft 'table inet closed { chain through { type filter hook forward priority 0; policy drop; }; }'")
    expect(not is_open(lab.laptop, server, HTTP), "the firewall does not apply")
    findings = lab.vm.run("holdfast doctor", codes=(0, 1, 3))
    lab.vm.run("\n".join(re.findall(r"`(nft insert rule inet closed [^`]+)`", findings)))
    lab.exchange(server, HTTP)
    lab.vm.run("nft delete table inet closed; ip address add 10.213.9.1/16 dev private")
    with advice(lab.vm, "pool_overlaps_subnet"):
        lab.vm.run("ip link delete private")
    replace_daemon(lab, "ip link delete holdfast-host")
    lab.exchange(OWN, SSH)


def firewall(lab: OneMachine) -> None:
    """Docker's rules break nothing. A firewall hides only the machine's own services, and `doctor` has the fix."""
    lab.vm.run(DOCKER)
    lab.expect_service(OWN)
    lab.exchange(OWN, SSH)
    lab.vm.run(FIREWALL)
    lab.expect_service(OWN)
    lab.expect_hidden(lab.web, OWN, SSH)
    findings = lab.vm.run("holdfast doctor", codes=(0, 1, 3))
    fixes = re.findall(r"`(nft insert rule inet guard [^`]+)`", findings)
    expect(fixes, f"doctor does not name the firewall:\n{findings}")
    lab.vm.run("\n".join(fixes))
    lab.exchange(OWN, SSH)


def hugepages(lab: OneMachine) -> None:
    """The daemon counts a free hugepage that it then cannot get. It starts anyway, and keeps its SAs."""
    before, pool = child_sas(lab), f"{HUGEPAGES}/hugepages-1048576kB"
    lab.vm.run(f"install -d {pool}; cd {pool}; echo 1 >free_hugepages; echo 0 >resv_hugepages; chmod a+r *")
    replace_daemon(lab, "systemctl restart holdfastd")
    lab.vm.run(f"rm -r {pool}; journalctl --unit holdfastd | grep 'starts again with ordinary memory'")
    lab.expect_service(OWN)
    expect(child_sas(lab) == before, "the tunnel was rekeyed")


def ports(lab: OneMachine) -> None:
    """The machine can use the ports of source NAT, and keeps ports of its own if NAT asks for all."""
    file, usual, everything = "/etc/holdfast/holdfast.toml", "10000-29999", "10000-65535"
    eventually(lambda: lab.vm.run(f"curl --silent --fail --max-time 0.5 --local-port 20000-20400 http://{WEB}"))
    # A service opens a port that the laptop has a mapping for.
    port = int(lab.exchange(WEB, HTTP)[1])
    lab.vm.run(f"systemd-run --unit late --same-dir {traffic(lab.vm)} serve late {port}")
    eventually(lambda: expect(all(is_open(it, OWN, port) for it in (lab.web, lab.laptop)), f"port {port} is closed"))
    lab.vm.edit(file, usual, everything)
    lab.vm.run("systemctl stop late; holdfast config reload")
    with advice(lab.vm, "kernel_ports_taken") as action:
        lab.vm.run(f"curl --silent --fail http://{FAR}")
        lab.vm.edit(file, everything, action.names(usual))
        lab.vm.run("holdfast config reload")
    lab.expect_service(OWN)


PARTS = [check, access, ports, renew, timer, reinstall, restart, hugepages, restore, stop, follow, ipv6]
PARTS += [networks, firewall]
RELEASE_PARTS = [hugepages, stop, networks, firewall]
NEEDS: dict[object, list[object]] = {}
