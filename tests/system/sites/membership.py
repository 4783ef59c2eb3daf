"""The procedures that add, replace and remove members, and that connect agents."""

from harness.advice import advice
from harness.failure import eventually, expect
from harness.manual import Procedure
from harness.site import Machine
from lab import CONFIG, NEW, OPERATE, Lab

# The options with which the page's examples invite from the machine that has the CA.
FROM_WORKSTATION = " --dir lab/authority --at 10.99.0.1"
WITNESS = 'role = "witness"'


def invite_and_join(lab: Lab, steps: Procedure, machine: Machine, inviter: Machine | None = None) -> None:
    invitation = steps.start(inviter or lab.workstation, "holdfast cluster invite")
    token = invitation.job.wait_for(r"holdfast join (\S+)\n")[1]
    steps.run(machine, "holdfast join", TOKEN=token)
    invitation.finish()


def place(lab: Lab, inviter: Machine | None) -> dict[str, str]:
    """Returns the changes to an example with which it invites on a member, or at one that is running."""
    if inviter:
        return {FROM_WORKSTATION: ""}
    return {"--at 10.99.0.1": f"--at {lab.members[min(lab.members)].ports['management']}"}


def other_member(example: int, member: int) -> dict[str, str]:
    """Returns the changes that turn an example for one new member into one for another."""
    texts = ["Member {}", "member {}", "member-{}", "id = {}", "{}=10.99.0.{}:", "10.99.0.{}:", "192.0.2.20{}"]
    return {it.format(example, example): it.format(member, member) for it in texts}


def add(lab: Lab, member: int, inviter: Machine | None = None) -> None:
    machine = lab.new_machine(member)
    steps = lab.manual.follow(OPERATE, "Add a member", other_member(2, member) | place(lab, inviter))
    invite_and_join(lab, steps, machine, inviter)
    lab.members[member] = machine
    lab.check()


def add_witness(lab: Lab, member: int) -> None:
    machine = lab.site.add_machine(
        f"m{member}", {"management": f"10.99.0.{member}", "second": f"10.98.0.{member}"}, NEW
    )
    invite_and_join(lab, lab.manual.follow(OPERATE, "Add a witness"), machine)
    lab.members[member] = machine
    lab.check()


def replace(lab: Lab, old: int, new: int, inviter: Machine | None = None) -> None:
    """Replaces a member, which may have failed or be running."""
    machine = lab.new_machine(new)
    instead = other_member(4, new) | place(lab, inviter) | {"--replace 2": f"--replace {old}"}
    invite_and_join(lab, lab.manual.follow(OPERATE, "Replace a failed member", instead), machine, inviter)
    lab.members[new] = machine
    if old in lab.members:
        erase(lab, lab.members.pop(old))
    lab.check()


def erase(lab: Lab, machine: Machine) -> None:
    lab.manual.follow(OPERATE, "Remove a member").run(machine, "systemctl disable")
    machine.power_off()


def remove(lab: Lab, member: int) -> None:
    steps = lab.manual.follow(OPERATE, "Remove a member", {"remove 2": f"remove {member}", "2 has": f"{member} has"})
    steps.run(lab.owner(), "holdfast cluster remove")
    erase(lab, lab.members.pop(member))
    lab.check()


def expect_removal_refused(lab: Lab, member: int) -> None:
    """Checks that a mistyped ID cannot take the majority away while another member is down."""
    owner = lab.owner()
    eventually(lambda: expect("2 of 3 members reachable" in owner.run("holdfast status", (0, 3)), "nobody is down"))
    refusal = owner.run(f"holdfast cluster remove {member}", codes=(1, 3))
    expect("majority" in refusal, refusal)


def add_by_hand(lab: Lab, member: int, replacing: int | None = None, is_witness: bool = False) -> None:
    """Adds a member with a copy of the file of member 1."""
    instead = other_member(4, member) | ({"--wait": "--witness --wait"} if is_witness else {})
    steps = lab.manual.follow(OPERATE, "Add or replace a member without an invitation", instead)
    admin, machine = lab.workstation, lab.new_machine(member)
    steps.run(admin, "holdfast cluster certificate")
    admin.run(
        f"scp lab/authority/{{ca.pem,member-{member}.*}} root@10.99.0.1:{CONFIG} root@10.99.0.{member}:/etc/holdfast"
    )
    role = f", {steps.quote(WITNESS)}" if is_witness else ""
    entry = f'id = {member}, address = "10.99.0.{member}:7000", second_address = "10.98.0.{member}:7000"{role}'
    for old, new in [
        ("id = 1", steps.quote("id = 4")),
        ("[cluster]", f"[cluster]\n{steps.quote('join = true')}"),
        ("member-1.pem", f"member-{member}.pem"),
        ("member-1.key", f"member-{member}.key"),
        ("member = [", f"member = [\n  {{ {entry} }},"),
        ("192.0.2.201", f"192.0.2.{200 + member}"),
        ("10.99.0.1:7001", f"10.99.0.{member}:7001"),
    ]:
        machine.edit(CONFIG, old, new)
    if is_witness:
        sections = machine.file(CONFIG).read_text().split("\n[")
        kept = [it for it in sections[1:] if it.startswith(("member]", "cluster]", "log]"))]
        machine.file(CONFIG).write_text("\n[".join([sections[0], *kept]))
        machine.add_options(CONFIG, f"[member]\n{WITNESS}")
    steps.run(machine, "systemctl enable")
    with advice(machine, "waiting_to_join") as action:
        if replacing:
            command = action.names("holdfast cluster replace")
            steps.run_quoted(lab.owner(), f"{command} {replacing} 4=10.99.0.4:7000 --wait")
        else:
            steps.run(lab.owner(), action.names("holdfast cluster add"))
    lab.members[member] = machine
    lab.check()


def connect_agents(lab: Lab) -> None:
    for target in lab.targets:
        steps = lab.manual.follow(OPERATE, "Connect a target's agent", {"web1": target.name} | place(lab, None))
        invitation = steps.start(lab.workstation, "holdfast cluster invite")
        token = invitation.job.wait_for(r"holdfast-target join (\S+)\n")[1]
        steps.run(target, "systemctl stop")
        steps.run(target, "holdfast-target join", TOKEN=token)
        invitation.finish()
