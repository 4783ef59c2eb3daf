"""The site of docs/start.md with a real guest, for what depends on a NIC's driver or on the CPU."""

import subprocess

from gateway import (
    FAR,
    HTTP,
    LAPTOP,
    PASSWORD,
    PUBLIC,
    START,
    network_of,
    one_to_one_nat,
    router_of,
)
from harness.clients import Client, start_web_server, traffic
from harness.failure import eventually, expect
from harness.guest import MODERN_CPU, SLOW_S, Guest, build_image
from harness.manual import Manual
from harness.site import Machine, Site, say

OWN, RENUMBERED, WEB = "10.0.1.10", "10.0.1.77", "10.0.1.20"
CONFIG = "/etc/holdfast/holdfast.toml"
LRO_IS_OFF = "ethtool -k eth0 | grep 'large-receive-offload: off'"


class Hypervisor:
    def __init__(self, site: Site, manual: Manual) -> None:
        self.site, self.manual = site, manual
        ports: dict[str, str | None] = {network_of(it): router_of(it) for it in (LAPTOP, FAR, WEB)}
        for network in ports:
            site.add_network(network)
        self.router = site.add_host("router", ports, "sysctl -q -w net.ipv4.ip_forward=1")
        self.web, far = self.add_host("web", WEB, "default"), self.add_host("far", FAR, PUBLIC)
        for server in self.web, far:
            start_web_server(server, str(HTTP))
        self.laptop = self.add_host("laptop", LAPTOP, PUBLIC)
        self.laptop.append("/etc/hosts", f"{PUBLIC} vpn.example.org")
        self.client = Client(self.laptop, "people", WEB)
        self.laptop.append("/etc/swanctl/swanctl.conf", "include conf.d/*.conf")

    def add_host(self, name: str, address: str, route: str) -> Machine:
        ports: dict[str, str | None] = {network_of(address): address}
        return self.site.add_host(name, ports, f"ip route add {route} via {router_of(address)}")

    def offer(self, vm: Guest, address: str) -> None:
        """Makes DHCP offer an address to the guest, and leads the public address there."""
        stop = "[ ! -e /run/dhcp.pid ] || kill $(</run/dhcp.pid); rm -f /run/dhcp.pid"
        start = (
            "dnsmasq --conf-file=/dev/null --pid-file=/run/dhcp.pid --no-resolv --no-hosts --local=/#/ --leasefile-ro "
            f"--no-ping --dhcp-authoritative --dhcp-range={OWN},static --dhcp-host={vm.mac()},{address}"
        )
        eventually(lambda: self.router.run(f"{stop}; {start}"))
        self.router.run(f"nft -f - <<END\nflush ruleset\ntable ip router {{ {one_to_one_nat(address)}\n}}\nEND")
        self.router.run("conntrack --flush; ip neighbor flush all")

    def install(self, name: str, nic: str, cpu: str = MODERN_CPU) -> Guest:
        vm = Guest(self.site, name, self.router, network_of(OWN), OWN)
        vm.nic, vm.cpu = nic, cpu
        self.offer(vm, OWN)
        vm.boot()
        vm.run(f"rm -f /etc/resolv.conf; echo nameserver {router_of(OWN)} >/etc/resolv.conf")
        self.manual.follow(START, "Install the package").start(vm, "apt install").finish(timeout_s=SLOW_S)
        return vm

    def follow_page(self, vm: Guest) -> None:
        self.manual.follow(START, "Create the gateway").start(vm, "holdfast init").finish(timeout_s=SLOW_S)
        for heading in "Add a user", "Connect from Linux":
            steps = self.manual.follow(START, heading)
            step = steps.start(vm, "holdfast user add")
            step.job.type(PASSWORD)
            step.finish(timeout_s=SLOW_S)
        for name in "bob.conf", "bob-ca.pem":
            self.laptop.file(name).write_text(vm.run(f"cat {steps.quote(name)}"))
        steps.run(self.laptop, "cp bob-ca.pem", PASSWORD=PASSWORD)
        port = self.expect_service(vm)
        steps = self.manual.follow(START, "Check the gateway")
        steps.run(vm, "holdfast status")
        steps.run(vm, "holdfast sessions", PORT=port)
        say("    the guest reboots")
        vm.reboot()
        self.expect_service(vm)
        say(f"    DHCP gives the guest {RENUMBERED}")
        self.offer(vm, RENUMBERED)
        vm.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 networkctl reconfigure eth0")
        vm.address = RENUMBERED
        vm.wait_for(f"holdfast status | grep -F {RENUMBERED}")
        self.expect_service(vm)

    def expect_service(self, vm: Guest) -> str:
        """Logs in, exchanges data with both servers, and logs out. Returns a NAT port that the user had."""
        vm.wait_for("holdfast status")
        self.client.connect()
        for server, expected in (FAR, PUBLIC), (WEB, vm.address):
            seen = self.laptop.start(f"{traffic(self.laptop)} echo {server} {HTTP}").finish(timeout_s=SLOW_S)
            source, port = seen.strip().split(":")
            expect(source == expected, f"{server} sees the laptop as {source} instead of {expected}")
        self.laptop.run("swanctl --terminate --ike people")
        vm.run(f"curl --silent --fail http://{FAR}; {LRO_IS_OFF}")
        return port


def build(site: Site, manual: Manual) -> Hypervisor:
    assert site.debian
    build_image(site.debian)
    return Hypervisor(site, manual)


def virtio_net(lab: Hypervisor) -> None:
    """The machine keeps its receive offloads."""
    vm = lab.install("virtio", "virtio-net-pci")
    lab.follow_page(vm)
    # The tap device sends merged frames only if the guest accepts them.
    features = subprocess.check_output(["ethtool", "-k", vm.cable(vm.network)], text=True)
    expect("\ntcp-segmentation-offload: on" in features, f"the tap device has:\n{features}")
    vm.power_off()


def vmxnet3(lab: Hypervisor) -> None:
    """This driver starts with large receive offload."""
    vm = lab.install("vmxnet3", "vmxnet3")
    vm.run(f"! {LRO_IS_OFF}")
    lab.follow_page(vm)
    vm.run("ethtool -K eth0 lro on")
    vm.wait_for(LRO_IS_OFF)
    vm.power_off()


def old_cpu(lab: Hypervisor) -> None:
    vm = lab.install("kvm64", "virtio-net-pci", "kvm64")
    refusal = vm.run("holdfast init --public vpn.example.org", codes=(1,))
    expect("x86-64-v2" in refusal, f"init does not name the CPU:\n{refusal}")
    vm.run(f"test ! -e {CONFIG}")
    vm.power_off()


PARTS = [virtio_net, vmxnet3, old_cpu]
NEEDS: dict[object, list[object]] = {}
