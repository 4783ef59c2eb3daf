"""Follows the fixes that `holdfast doctor` gives for a shared interface."""

from gateway import Gateway
from harness.failure import expect

FILE = "/etc/holdfast/trial.toml"
RESERVE = "sysctl -q -w net.ipv4.ip_local_reserved_ports"
# The daemon skips forwarded ports by itself, unless their range is this wide. One of these ports is in nat.host_ports.
FORWARD = "chain in { type nat hook prerouting priority dstnat; tcp dport 8000-10000 dnat to 10.0.1.20; }"
# Each case has the commands that cause a finding, words of its fix, and the commands that follow the fix.
CASES = [
    (f"nft 'table ip trial {{ {FORWARD}; }}'", "add the port to net.ipv4.ip_local_reserved_ports", f"{RESERVE}=10000"),
    (f"echo '[[pool]]' >>{FILE}", f"holdfast config check {FILE}", f"sed -i '$d' {FILE}; holdfast config check {FILE}"),
    (
        f"""ip link add br0 up type bridge; ip link add port0 up master br0 type veth
        ip address add 10.0.7.1/24 dev br0; sed -i s/eth0/port0/ {FILE}""",
        'set device = "br0"',
        f"sed -i s/port0/br0/ {FILE}",
    ),
    ("ip address flush br0", "correct device or address", f"sed -i s/br0/eth0/ {FILE}"),
    (
        f"""systemctl stop holdfastd; sed -i 's/^common =.*/common = "10.0.1.100"\\nmoved_by = "hook"/' {FILE}""",
        "install an executable /etc/holdfast/hooks.d/move-address",
        "install /bin/true /etc/holdfast/hooks.d/move-address",
    ),
    ("rm /etc/holdfast/hooks.d/*", "run `systemctl enable --now holdfastd`", "systemctl enable --now holdfastd"),
]


def doctor(lab: Gateway) -> None:
    vm = lab.machines[0]
    lab.end_downloads()
    vm.run(f"cp /etc/holdfast/holdfast.toml {FILE}")
    for cause, advice, fix in CASES:
        for script in cause, fix:
            findings = vm.run(f"{script}\nholdfast doctor --config {FILE}", codes=(0, 3))
            expect((advice in findings) == (script == cause), f"after `{script}`, doctor says:\n{findings}")
    vm.run("nft delete table ip trial; ip link delete br0; ip link delete port0")
    lab.wait_until_ok()
    lab.start_downloads()
