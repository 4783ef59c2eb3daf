"""Installs, uses, upgrades and removes the RPM packages in a guest with the oldest supported kernel and glibc."""

from gateway import network_of, router_of
from guest import CONFIG, OWN, Hypervisor
from harness.failure import expect
from harness.guest import Guest, build_image
from harness.manual import Manual
from harness.site import Site, say, shell

# rpm knows nothing of what dpkg has installed. This package declares the guest's tools, and the symbol versions that its
# libraries really have.
DECLARE_SYSTEM = """
{
  printf '%s\\n' 'Name: system' 'Version: 1' 'Release: 1' 'Summary: The guest' 'License: none'
  echo 'Provides: /bin/sh /bin/bash /usr/bin/env rtld(GNU_HASH) coreutils findutils grep sed'
  echo 'Provides: systemd systemd-udev iproute kmod nftables procps-ng'
  find /lib/x86_64-linux-gnu /usr/lib/x86_64-linux-gnu -maxdepth 1 -type f -name '*.so*' |
    /usr/lib/rpm/elfdeps --provides | sed 's/^/Provides: /'
  printf '%s\\n' %description %files
} >system.spec
rpmbuild --quiet -bb system.spec
rpm --install rpmbuild/RPMS/*/system-*.rpm
"""
MAIN_PID = "systemctl show --value --property=MainPID holdfastd"


class OldestSystem(Hypervisor):
    def __init__(self, site: Site, manual: Manual) -> None:
        super().__init__(site, manual)
        self.vm = Guest(site, "oldest", self.router, network_of(OWN), OWN)
        self.offer(self.vm, OWN)
        self.vm.boot()
        self.vm.run(f"rm -f /etc/resolv.conf; echo nameserver {router_of(OWN)} >/etc/resolv.conf")


def build(site: Site, manual: Manual) -> OldestSystem:
    assert site.debian
    shell(f"""
      cd '{site.debian}'; rm -rf root/root/old root/root/new
      install -D -t root/root/old *.rpm; install -D -t root/root/new new/*.rpm""")
    build_image(site.debian)
    lab = OldestSystem(site, manual)
    versions = lab.vm.run("uname -r; getconf GNU_LIBC_VERSION").split()
    expect(versions[0].startswith("5.10.") and versions[-1] == "2.34", f"the guest has {versions}")
    say(f"  The guest has Linux {' '.join(versions)}.")
    refusal = lab.vm.run("! rpm --install old/holdfast-[0-9]*.rpm")
    expect("libc.so.6(GLIBC_2.34)" in refusal, f"the package does not require its libraries:\n{refusal}")
    lab.vm.run(DECLARE_SYSTEM)
    lab.vm.run("rpm --install --excludedocs old/holdfast-{[0-9],target}*.rpm; rpm --verify holdfast holdfast-target")
    lab.vm.run("test -s /usr/share/doc/holdfast/examples/move-address-aws")
    lab.vm.run("getent passwd holdfastd holdfast-target; holdfast-target --version; ! systemctl is-active holdfastd")
    return lab


def serve(lab: OldestSystem) -> None:
    lab.follow_page(lab.vm)
    lab.vm.expect_confined("holdfastd")
    lab.vm.expect_confined("holdfast-guardian")


def upgrade(lab: OldestSystem) -> None:
    vm, command = lab.vm, "rpm --upgrade new/holdfast-[0-9]*.rpm"
    before = vm.run(MAIN_PID)
    vm.run(f"""cp {CONFIG} saved; printf '[dpdk]\\ndevices = ["net_pcap0"]\\n' >>{CONFIG}""")
    refusal = vm.run(f"! {command}")
    expect("no DPDK driver for the device net_pcap0" in refusal, refusal)
    vm.run(f"cp saved {CONFIG}; ! rpm --query holdfast | grep later")
    vm.run(f"{command} new/holdfast-target-*.rpm; rpm --query holdfast | grep later; systemctl is-enabled holdfastd")
    expect(vm.run(MAIN_PID) == before, "the upgrade has stopped the daemon")
    vm.run("systemctl restart holdfastd")
    lab.expect_service(vm)


def remove(lab: OldestSystem) -> None:
    vm = lab.vm
    vm.run(f"rpm --erase holdfast holdfast-target; test -s {CONFIG}; test -d /var/lib/holdfast; ! pgrep holdfast")
    left = vm.run("find /usr/bin /usr/share /usr/lib/systemd /etc/systemd/system/*.wants -maxdepth 3 -name '*holdfast*'")
    expect(not left, f"the removal has left:\n{left}")
    vm.run("rpm --install new/holdfast-witness-*.rpm; holdfastd --version; rpm --erase holdfast-witness")
    vm.run("rpm --install new/holdfast-[0-9]*.rpm; systemctl enable --now holdfastd")
    lab.expect_service(vm)


PARTS = [serve, upgrade, remove]
NEEDS = {upgrade: [serve], remove: [serve]}
