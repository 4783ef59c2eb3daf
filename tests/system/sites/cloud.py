"""The site of docs/cloud.md: three machines in one subnet of a VPC, and the packaged hook for AWS."""

from gateway import CLUSTER, DEGRADED, SSH, is_open, wait_for_owner
from harness.advice import advice
from harness.cloud_api import ALLOCATION
from harness.failure import eventually, expect
from harness.manual import Manual
from harness.site import Site, say
from vpc import API, PAGE, Cloud, failover

JOURNAL = "journalctl -u holdfast-hooks"
FLOATING = "10.0.1.100"


def build(site: Site, manual: Manual) -> Cloud:
    lab = Cloud(site, manual, ["10.0.1.10", "10.0.1.11", "10.0.1.12"], FLOATING)
    vm1 = lab.machines[0]
    lab.allow("Prepare AWS", "AssignPrivateIpAddresses")
    lab.console("AssignPrivateIpAddresses", vm1, {"PrivateIpAddress.1": FLOATING})
    lab.console("AssociateAddress", vm1, {"AllocationId": ALLOCATION, "PrivateIpAddress": FLOATING})
    lab.install(vm1)
    manual.follow(PAGE, "Create the gateway").run(vm1, "holdfast init")
    lab.grow()
    return lab


def access(lab: Cloud) -> None:
    public = lab.public[lab.machines[1].address]
    expect(is_open(lab.laptop, public, SSH), "the laptop does not reach the public address")
    lab.expect_hidden(lab.web, public, CLUSTER)


def guest_agent(lab: Cloud) -> None:
    """Gives the floating address to the owner's kernel, as the guest agents of clouds do."""
    owner = wait_for_owner(*lab.machines)
    owner.run(f"ip address add {FLOATING}/32 dev eth0")
    # The daemon reads the addresses before it restores a rule.
    for _ in range(2):
        owner.run("ip rule del priority 846")
        eventually(lambda: owner.run("ip rule | grep ^846:"))
    lab.expect_service(FLOATING)
    owner.run(f"ip address del {FLOATING}/32 dev eth0")


def standby(lab: Cloud) -> None:
    """A standby without a path to the API, or without the hook, is reported before it has to take over."""
    owner = wait_for_owner(*lab.machines)
    other = next(it for it in lab.machines if it is not owner)
    other.run(f"ip route add unreachable {API}; systemctl restart holdfast-hooks")
    with advice(owner, "member_hook_unusable"), advice(other, "hook_failed") as action:
        action.run(JOURNAL, shows="VPC endpoint")
        other.run(f"ip route del unreachable {API}")
    other.run("mv /etc/holdfast/hooks.d/move-address-aws .; systemctl stop holdfast-hooks")
    with advice(owner, "member_without_hook") as action:
        other.run(f"install move-address-aws {action.names('/etc/holdfast/hooks.d/move-address')}")
        other.run(f"systemctl {action.names('start holdfast-hooks')}")
    lab.wait_until_ok()


def outage(lab: Cloud) -> None:
    """Switches over while the API fails. The status must say so, and the downloads must continue afterwards."""

    def expect_hook_named() -> None:
        status = wait_for_owner(*lab.machines).run("holdfast --json status", codes=(DEGRADED,))
        expect("move-address" in status, f"the status does not name the hook:\n{status}")

    say("    the API fails during a switchover")
    lab.router.file("outage").touch()
    wait_for_owner(*lab.machines).run("holdfast switchover --to 2")
    with advice(lab.machines[1], "address_not_moved") as action:
        eventually(expect_hook_named)
        action.run(JOURNAL, shows="Unavailable")
        lab.router.file("outage").unlink()
    # A member whose hook has failed stays unhealthy for minutes, unless it is restarted as the status advises.
    owner = wait_for_owner(*lab.machines)
    lab.wait_for_address(owner)
    for machine in lab.machines:
        if machine is not owner:
            machine.run("systemctl restart holdfastd")
    lab.wait_until_ok()
    lab.expect_service(FLOATING)


PARTS = [access, guest_agent, standby, failover, outage]
NEEDS: dict[object, list[object]] = {}
