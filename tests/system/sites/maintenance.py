"""The procedures for the maintenance of members and targets."""

from harness.clients import Download
from harness.failure import eventually, expect
from lab import OPERATE, SHOP, Lab

DRAIN = "services.md", "Drain a target for maintenance"
# The exit code of `holdfast target drain --wait` at the deadline.
DEADLINE = 6


def drain(lab: Lab) -> None:
    """Drains web1 while it serves a download. The owner must not have changed, so that its count is complete."""
    owner, road = lab.owner(), lab.clients[0]
    download = Download(road.machine, road.server, SHOP, "web1")
    steps = lab.manual.follow(*DRAIN)
    waiting = steps.start(owner, "holdfast target drain")
    eventually(lambda: expect("draining" in owner.run("holdfast target list"), "web1 is not draining"))
    road.reach(SHOP, ["web2"])
    download.expect_progress()
    expect(waiting.job.is_running(), f"the drain has ended with an open flow:\n{waiting.job.output()}")
    download.finish()
    waiting.finish()
    lab.targets[0].power_off()
    road.reach(SHOP, ["web2"])
    lab.targets[0].boot()
    steps.run(owner, "holdfast target undrain")
    lab.check()


def drain_and_reboot_after_failover(lab: Lab) -> None:
    """Reboots web1, whose agent must find members that are not in its file."""
    steps = lab.manual.follow(*DRAIN, {"10m": "2s"})
    steps.start(lab.owner(), "holdfast target drain").finish(codes=(DEADLINE,))
    lab.targets[0].power_off()
    lab.targets[0].boot()
    steps.run(lab.owner(), "holdfast target undrain")
    lab.check()


def restart_owner(lab: Lab) -> None:
    """Restarts member 1. A hook on member 2 must see the switchover."""
    lab.make_owner(1)
    lab.manual.follow(OPERATE, "Check the state of the cluster").run(lab.owner(), "holdfast status")

    steps, hooked = lab.manual.follow(OPERATE, "Hooks"), lab.members[2]
    hooked.run("mkdir -p /etc/holdfast/hooks.d /usr/local/sbin")
    hooked.file("/etc/holdfast/hooks.d/move-address").write_text(steps.file("sh"))
    hooked.file("/usr/local/sbin/take-address").write_text("#!/bin/sh\ntouch /root/taken\n")
    hooked.run("chmod +x /etc/holdfast/hooks.d/* /usr/local/sbin/*")
    steps.run(hooked, "systemctl enable")

    steps = lab.manual.follow(OPERATE, "Maintenance: restart or reboot a member")
    steps.run_quoted(lab.members[1], "holdfast status")
    steps.run(lab.members[1], "holdfast switchover")
    steps.run(lab.members[1], "systemctl restart")
    lab.check()
    eventually(lambda: expect(hooked.file("taken").exists(), "the hook has not run"))


def restart_each_of_two(lab: Lab) -> None:
    """Checks that a cluster of two serves without its standby, whichever member that is."""
    for _ in lab.members.copy():
        previous = lab.owner_id()
        steps = lab.manual.follow(OPERATE, "Run a cluster of two members")
        steps.run_quoted(lab.members[previous], "holdfast switchover")
        lab.check()
        standby = lab.lose(previous)
        lab.expect_service()
        standby.boot()
        lab.members[previous] = standby
        lab.check()
