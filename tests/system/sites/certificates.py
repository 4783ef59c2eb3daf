"""The procedures that replace the certificates of members and agents."""

from functools import partial

import membership
from harness.failure import eventually, expect
from harness.site import Machine
from lab import OPERATE, Lab


def deliver(lab: Lab, directory: str, name: str, machine: Machine) -> None:
    machine.run("rm -rf new-certificates; mkdir new-certificates")
    files = f"{directory}/{{ca.pem,{name}.pem,{name}.key}}"
    lab.workstation.run(f"scp {files} root@{machine.ports['management']}:new-certificates/")


def renew_member(lab: Lab) -> None:
    steps, member = lab.manual.follow(OPERATE, "Renew a member's certificate"), lab.members[2]
    lab.workstation.run("rm -f lab/authority/member-2.*")
    steps.run(lab.workstation, "holdfast cluster certificate")
    deliver(lab, "lab/authority", "member-2", member)
    steps.run(member, "holdfast cluster renew")
    new = member.file("new-certificates/member-2.pem").read_text()
    installed = member.file("/etc/holdfast/member-2.pem").read_text()
    expect(installed.startswith(new), "the new certificate is not installed")
    lab.check()


def replace_ca(lab: Lab) -> None:
    admin, heading = lab.workstation, "Replace the cluster CA"
    steps = lab.manual.follow(OPERATE, heading)
    steps.run(admin, "holdfast cluster init")
    for target in lab.targets:
        steps.again({"web1": target.name}).run(admin, "holdfast target certificate")
    for number, member in lab.members.items():
        deliver(lab, "new", f"member-{number}", member)
        if member.file("/etc/holdfast/ca.key").exists():
            admin.run(f"scp new/ca.key root@{member.ports['management']}:new-certificates/")
        steps.again({"Member 1": f"Member {number}"}).run(member, "holdfast cluster renew /root")
    for target in lab.targets:
        deliver(lab, "new", f"target-{target.name}", target)
        steps.run(target, "holdfast-target renew /root")

    def none_is_left(member: Machine) -> None:
        status = member.run(steps.quote("holdfast cluster status"))
        expect(steps.quote("still issued by the previous CA:") not in status, status)

    for member in lab.members.values():
        eventually(partial(none_is_left, member))
        steps.run(member, "holdfast cluster renew --conclude")
    for target in lab.targets:
        steps.run(target, "holdfast-target renew --conclude")
    steps.run(admin, "mv lab/authority")
    for machine in [*lab.members.values(), *lab.targets]:
        trusted = machine.run("cat /etc/holdfast*/ca.pem")
        previous = admin.file("lab/authority.old/ca.pem").read_text()
        expect(previous not in trusted, f"{machine.name} still trusts the previous CA")
    lab.check()


def revoke(lab: Lab) -> None:
    """Revokes member 2, which was lost earlier, and a target, which then joins again under its name."""
    steps = lab.manual.follow(OPERATE, "Revoke a stolen key")
    # Like member 2, member 4 has no ca.key, so the workstation can still invite afterwards.
    steps.run(lab.members[4], "holdfast cluster revoke")
    lab.check()
    steps.run_quoted(lab.owner(), "holdfast cluster revoke --target web1")
    membership.connect_agents(lab)
    lab.check()
