"""The procedures of docs/upgrade.md, on a cluster that was set up from files.

`./scripts/test upgrade` runs this site with the programs of an earlier commit. Otherwise both releases
are the same programs, and `feature_level_max` makes the previous release support only an earlier level.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import membership
import released
from harness.failure import eventually, expect
from harness.manual import Manual, Procedure
from harness.site import Machine, Site
from lab import CONFIG, NEW, OLD, Lab

PAGE = "upgrade.md"
# The highest feature level of the previous release.
EARLIER_LEVEL = "feature_level_max = 35\n"


def build(site: Site, manual: Manual) -> Lab:
    lab = Lab(site, manual)
    released.start_three_members(lab, OLD, "" if site.has_two_releases else EARLIER_LEVEL)
    return lab


def level(lab: Lab) -> int:
    return int(lab.owner().ask("cluster status")["level"])


@contextmanager
def same_sas(lab: Lab) -> Iterator[None]:
    """Checks that every client keeps its IKE SA and its Child SA."""
    before = [client.spis() for client in lab.clients]
    yield
    for client, old in zip(lab.clients, before, strict=True):
        new = client.spis()
        expect(new == old, f"the SPIs of {client.machine.name} have changed from {old} to {new}")


def crash(lab: Lab) -> None:
    with same_sas(lab):
        lab.drill()


def expect_release(machine: Machine, version: str, program: str = "holdfastd") -> None:
    running = machine.run(f"readlink /proc/$(pidof -s {program})/exe").strip()
    expect(running == str(Site.programs(version) / program), f"{machine.name} runs {running}")


def standbys_first(lab: Lab) -> list[int]:
    owner = lab.owner_id()
    return sorted(lab.members, key=lambda it: it == owner)


def install(lab: Lab, steps: Procedure, member: int, version: str) -> None:
    """Upgrades or downgrades one member by hand."""
    machine = lab.members[member]
    machine.run(f"cp {lab.site.package(version)} .")
    if lab.owner_id() == member:
        steps.run_quoted(machine, "holdfast switchover")
    steps.run(machine, "apt install")
    if version == NEW:
        steps.run(machine, "systemctl restart holdfastd")
    machine.run("systemctl try-restart holdfast-guardian")
    expect_release(machine, version)
    lab.check()


def upgrade_with_one_command(lab: Lab) -> None:
    lab.make_owner(1)
    lab.workstation.run(f"cp {lab.site.package(NEW)} .; apt install {lab.site.package(NEW)}")
    steps = lab.manual.follow(PAGE, "Upgrade all members with one command")
    steps.start(lab.workstation, "holdfast cluster upgrade").finish(timeout_s=300)
    for machine in lab.members.values():
        expect_release(machine, NEW)
    lab.check()


def prepare(lab: Lab) -> None:
    steps = lab.manual.follow(PAGE, "Prepare the upgrade")
    member = lab.members[standbys_first(lab)[0]]
    member.run(f"apt install {lab.site.package(NEW)}")
    steps.run(member, "holdfast config check")
    member.run(f"apt install {lab.site.package(OLD)}")
    steps.run(member, "holdfast config export")
    member.add_options(CONFIG, steps.file("toml"))
    if not lab.site.has_two_releases:
        for machine in lab.members.values():
            machine.edit(CONFIG, EARLIER_LEVEL, "")
    steps.run_quoted(member, "holdfast status")


def by_hand_and_back(lab: Lab) -> None:
    before = level(lab)
    with same_sas(lab):
        for member in standbys_first(lab):
            install(lab, lab.manual.follow(PAGE, "Upgrade members by hand"), member, NEW)
        expect(level(lab) == before, "the level has risen although it is held")
        for member in standbys_first(lab):
            install(lab, lab.manual.follow(PAGE, "Downgrade (roll back an upgrade)"), member, OLD)


def one_command(lab: Lab) -> None:
    with same_sas(lab):
        upgrade_with_one_command(lab)
    crash(lab)


def finalize(lab: Lab) -> None:
    steps = lab.manual.follow(PAGE, "Finalize the upgrade")
    prose = lab.manual.section(PAGE, "Feature levels").prose
    supported = int(re.findall(r"This release supports level (\d+)", prose)[0])
    with same_sas(lab):
        if lab.site.has_two_releases and level(lab) == supported:
            # Two releases with the same level leave nothing to finalize.
            lab.owner().run("holdfast cluster finalize", codes=(2,))
        else:
            steps.run(lab.owner(), "holdfast cluster finalize")
        eventually(lambda: expect(level(lab) == supported, f"the level is not {supported}"))
        lab.check()
    crash(lab)


def agents(lab: Lab) -> None:
    for target in lab.targets:
        target.run(f"cp {lab.site.package(NEW)} holdfast-target_{NEW}_amd64.deb")
        lab.manual.follow(PAGE, "Upgrade the agents").run(target, "apt install")
        eventually(partial(expect_release, target, NEW, "holdfast-target"))
        lab.check()


def facts(lab: Lab) -> None:
    """Checks that the log has taken the second addresses, the agents' ports and the agents from the files."""
    # A new member learns the others from the log alone.
    membership.add(lab, 4)
    learned = lab.members[4].file(CONFIG).read_text()
    for member in 1, 2, 3:
        expect(f'second_address = "10.98.0.{member}:7000"' in learned, f"member {member} is incomplete in:\n{learned}")
    membership.remove(lab, 1)
    lab.make_owner(4)
    lab.drill(without_first_link=True)

    # A daemon that has never seen the agent can know of it only from the log.
    lab.targets[0].run("systemctl stop holdfast-target")
    standby = lab.members[standbys_first(lab)[0]]
    standby.run("systemctl restart --no-block holdfastd")

    def agent_is_missed() -> None:
        problems = [it["what"] for it in standby.ask("status")["problems"]]
        expect(any("web1" in it and "agent" in it for it in problems), f"the problems are {problems}")

    eventually(agent_is_missed)
    lab.targets[0].run("systemctl start holdfast-target")
    lab.check()


PARTS: list[Callable[[Lab], None]] = [prepare, by_hand_and_back, one_command, finalize, agents, facts, released.rebuild]
NEEDS = {
    released.rebuild: [one_command],
    by_hand_and_back: [prepare],
    one_command: [prepare],
    finalize: [one_command],
    facts: [finalize, agents],
}
