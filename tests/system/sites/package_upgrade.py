"""Upgrades two members and a witness from the previous release's packages, with that release's own command."""

import shutil

from gateway import ALLOW_REAL_TIME, HTTP, PASSWORD, Gateway, wait_for_owner
from harness.clients import eap_secret
from harness.failure import eventually, expect
from harness.manual import Manual
from harness.site import Site, say, shell
from lan import FIRST, FLOATING, forward_ports

CONFIG = "/etc/holdfast/holdfast.toml"
UPGRADE = f"./holdfast cluster upgrade holdfast_*.deb --at root@{FIRST} --ssh 'ssh -i key -o StrictHostKeyChecking=no'"
UPGRADE_TIMEOUT_S = 600


def build(site: Site, manual: Manual) -> Gateway:
    lab = Gateway(site, manual, [FIRST, "10.0.1.11", "10.0.1.12"], web="10.0.1.20")
    vm1, vm2, vm3 = lab.machines
    forward_ports(lab, FLOATING)
    for machine, package in (vm1, "holdfast"), (vm2, "holdfast"), (vm3, "holdfast-witness"):
        machine.boot()
        shell(f"cp '{site.debian}'/previous/{package}_*.deb {machine.file('previous.deb')}")
        machine.run(f"{ALLOW_REAL_TIME}\napt-get install -y ./previous.deb")
    shell(f"cp '{site.debian}'/holdfast-witness_*.deb {vm1.file('.')}")
    vm1.run("cp /usr/bin/holdfast .; ssh-keygen -q -t ed25519 -N '' -f key; holdfast init --public vpn.example.org")
    for machine in lab.machines:
        shell(f"install -D -m 600 {vm1.file('key.pub')} {machine.file('.ssh/authorized_keys')}")
    for machine, options in (vm2, f"--floating {FLOATING}"), (vm3, "--witness"):
        invitation = vm1.start(f"holdfast cluster invite {options}")
        machine.run(invitation.wait_for(r"holdfast join \S+\n")[0])
        invitation.finish()
    vm1.run(f"echo {PASSWORD} | holdfast user add bob --profile strongswan")
    shutil.copy(vm1.file("bob-ca.pem"), lab.laptop.file("/etc/swanctl/x509ca"))
    lab.client.configure(vm1.file("bob.conf").read_text() + eap_secret("bob", PASSWORD))
    wait_until_ok(lab)
    lab.client.connect()
    lab.exchange(lab.web_address, HTTP)
    lab.start_downloads()
    return lab


def wait_until_ok(lab: Gateway) -> None:
    eventually(lambda: [it.run("holdfast status") for it in lab.machines])


def missing_driver(lab: Gateway) -> None:
    vm1, vm2, _ = lab.machines
    state = "dpkg-query --status holdfast; holdfastd --version; systemctl show --property=MainPID holdfastd"
    before, original = vm2.run(state), vm2.file(CONFIG).read_text()
    vm2.add_options(CONFIG, '[dpdk]\ndevices = ["net_pcap0,iface=lo"]')
    vm1.run("dpkg-deb --extract holdfast_*.deb new")

    reason = "no DPDK driver for the device net_pcap0"
    for program in "./holdfast", "new/usr/bin/holdfast":
        refusal = vm1.start(UPGRADE.replace("./holdfast", program, 1)).finish((1,), UPGRADE_TIMEOUT_S)
        expect(reason in refusal, f"the refusal of {program} does not name the device:\n{refusal}")

    expect(vm2.run(state) == before, "the refused package has changed the member")
    vm2.file(CONFIG).write_text(original)
    lab.expect_service(FLOATING)


def upgrade(lab: Gateway) -> None:
    say(lab.machines[0].start(UPGRADE).finish(timeout_s=UPGRADE_TIMEOUT_S))
    lab.expect_service(FLOATING)
    for machine in lab.machines[:2]:
        machine.run("holdfastd --version | grep 'static, with the drivers .*net_virtio'")
        machine.run("grep librte /proc/$(pidof holdfastd)/maps", codes=(1,))
    wait_until_ok(lab)
    wait_for_owner(*lab.machines).power_off()
    lab.expect_service(FLOATING)
    lab.end_downloads()


PARTS = [missing_driver, upgrade]
NEEDS: dict[object, list[object]] = {}
