"""A cluster of an x86-64 member, an emulated arm64 member and an x86-64 witness."""

import shutil
import subprocess

from gateway import HTTP, PASSWORD, network_of, router_of
from harness.arm_guest import ArmGuest, build_initramfs
from harness.clients import Client, Download, eap_secret, fetch, start_web_server
from harness.failure import eventually, expect
from harness.guest import SLOW_S
from harness.manual import Manual
from harness.site import Machine, Site, say
from lab import NEW

X86, ARM, WITNESS, WEB, FLOATING = "10.0.1.10", "10.0.1.11", "10.0.1.12", "10.0.1.20", "10.0.1.100"
# Each laptop's address and ESP proposal. The architectures share no code for these ciphers.
LAPTOPS = {"198.51.100.7": "aes256gcm16", "198.51.100.8": "chacha20poly1305", "198.51.100.9": "aes256-sha256"}
CONFIG = "/etc/holdfast/holdfast.toml"


def start_daemon(machine: Machine) -> None:
    script = f"mkdir -p /run/holdfast; exec holdfastd --config {CONFIG}"
    with open(machine.disk / "holdfastd.log", "ab") as log:
        subprocess.Popen([*machine.enter(), "bash", "-c", script], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


class MixedCluster:
    def __init__(self, site: Site) -> None:
        self.site = site
        ports: dict[str, str | None] = {network_of(it): router_of(it) for it in (*LAPTOPS, WEB)}
        for network in ports:
            site.add_network(network)
        router = site.add_host("router", ports, "sysctl -q -w net.ipv4.ip_forward=1")
        # Only the tunnels lead to the server, which has no route to the laptops.
        start_web_server(site.add_host("web", {network_of(WEB): WEB}), str(HTTP))
        # A second emulated machine would be too slow for the lease, and qemu-user lacks socket options that a witness needs.
        self.x86, self.witness = self.add_host("x86", X86), self.add_host("witness", WITNESS)
        self.arm = ArmGuest(site, "arm", router, network_of(ARM), ARM)
        self.clients: list[Client] = []

    def add_host(self, name: str, address: str) -> Machine:
        return self.site.add_host(name, {network_of(address): address}, f"ip route add default via {router_of(address)}")

    def add_client(self, address: str, cipher: str) -> None:
        client = Client(self.add_host(cipher, address), "people", WEB)
        self.x86.run(f"echo {PASSWORD} | holdfast user add {cipher} --profile strongswan")
        shutil.copy(self.x86.file(f"{cipher}-ca.pem"), client.machine.file("/etc/swanctl/x509ca"))
        self.x86.edit(f"{cipher}.conf", "remote_ts", f"esp_proposals = {cipher}\nremote_ts")
        client.configure(self.x86.file(f"{cipher}.conf").read_text() + eap_secret(cipher, PASSWORD))
        self.clients.append(client)

    def join(self, machine: Machine, options: str = "") -> None:
        invitation = self.x86.start(f"holdfast cluster invite {options}")
        token = invitation.wait_for(r"holdfast join (\S+)\n")[1]
        joining = machine.start(f"holdfast join {token} --no-start")
        joining.wait_for("waiting until you start")
        start_daemon(machine)
        joining.finish(timeout_s=SLOW_S)
        invitation.finish()
        say(f"    {machine.name} has joined")

    def fail_over(self, owner: Machine, standby: Machine) -> None:
        """Lets the owner negotiate new SAs, cuts its power, and expects the standby to continue with the same SAs."""

        def expect_owner(machine: Machine) -> None:
            expect(machine.ask("status")["role"] == "owner", f"{machine.name} is not the owner")

        eventually(lambda: expect_owner(owner))
        for client in self.clients:
            client.connect()
        downloads = [Download(it.machine, WEB, HTTP, "web") for it in self.clients]
        spis = [it.spis() for it in self.clients]
        expect_owner(owner)
        say(f"    {owner.name} loses its power")
        owner.power_off()
        eventually(lambda: expect_owner(standby))
        for client, download, before in zip(self.clients, downloads, spis, strict=True):
            client.machine.run(fetch(WEB, HTTP))
            say(f"    The download with {client.machine.name} is {download.finish()}.")
            client.expect_same_tunnel()
            expect(client.spis() == before, f"the SAs {before} were replaced by {client.spis()}")


def build(site: Site, _: Manual) -> MixedCluster:
    assert site.debian
    build_initramfs(site.debian)
    lab = MixedCluster(site)
    lab.arm.boot()
    say("    " + " ".join(lab.arm.run("uname -rm; grep -m 1 'KernelPageSize: *16 kB' /proc/self/smaps").split()))
    for machine in lab.x86, lab.witness:
        machine.run(f"apt install {site.package(NEW)}")
    lab.x86.run(f"holdfast init --public {FLOATING} --floating {FLOATING} --dns {WEB} --no-start")
    lab.x86.run(f"""sed -i 's/^timing = .*/timing = "relaxed"/' {CONFIG}""")
    lab.x86.add_options(CONFIG, f"[[connection]]\nesp_proposals = {[*LAPTOPS.values()]}")
    start_daemon(lab.x86)
    eventually(lambda: expect(lab.x86.ask("status")["role"] == "owner", "the gateway has not started"))
    for address, cipher in LAPTOPS.items():
        lab.add_client(address, cipher)
    lab.join(lab.arm)
    lab.join(lab.witness, "--witness")
    return lab


def to_arm(lab: MixedCluster) -> None:
    lab.fail_over(lab.x86, lab.arm)


def to_x86(lab: MixedCluster) -> None:
    lab.x86.boot()
    start_daemon(lab.x86)
    eventually(lambda: lab.x86.run("holdfast status"))
    lab.fail_over(lab.arm, lab.x86)


PARTS = [to_arm, to_x86]
NEEDS = {to_x86: [to_arm]}
