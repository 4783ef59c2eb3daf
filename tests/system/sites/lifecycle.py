"""The life of one cluster, by the procedures of docs/operate.md and docs/configure.md.

The examples on those pages name members by their IDs, and an ID is never used twice. The order of
`PARTS` lets each example run as it is written. One download runs from the start until `rebuild`.
"""

from collections.abc import Callable

import certificates
import configuration
import maintenance
import membership
import recovery
import renumbering
from automation import automate
from harness.manual import Manual
from harness.site import Site
from lab import NETWORK, TARGETS, Lab, local_options
from upgrade import upgrade_with_one_command


def build(site: Site, manual: Manual) -> Lab:
    """Starts a cluster of one."""
    lab = Lab(site, manual)
    admin = lab.workstation
    admin.run(f"holdfast cluster new lab --member m1=10.99.0.1 --second-address m1=10.98.0.1 --ca-on-members {NETWORK}")
    lab.write_cluster_wide_sections("lab/m1")
    admin.add_options("lab/m1/holdfast.toml", f"{local_options(1)}expected = {TARGETS}")
    lab.members[1] = lab.new_machine(1)
    admin.run("scp -r lab/m1/. root@10.99.0.1:/etc/holdfast; ssh root@10.99.0.1 systemctl enable --now holdfastd")
    membership.connect_agents(lab)
    lab.wait_for_status()
    for target in lab.targets:
        target.expect_confined("holdfast-target")
    lab.connect_clients()
    lab.check()
    return lab


def drain(lab: Lab) -> None:
    maintenance.drain(lab)


def grow(lab: Lab) -> None:
    """Grows from one member to three. Member 3 gets the CA's key, and member 2 does not."""
    membership.add(lab, 2)
    maintenance.restart_each_of_two(lab)
    membership.add(lab, 3, inviter=lab.members[1])
    lab.drill(without_first_link=True)


def configure(lab: Lab) -> None:
    configuration.change(lab)
    configuration.rotate_key(lab)


def maintain(lab: Lab) -> None:
    maintenance.restart_owner(lab)


def renew(lab: Lab) -> None:
    certificates.renew_member(lab)
    certificates.replace_ca(lab)
    lab.drill()


def upgrade(lab: Lab) -> None:
    upgrade_with_one_command(lab)


def replace(lab: Lab) -> None:
    """Replaces a failed standby, the running owner and a failed owner by members 4 to 6, and edits no file."""
    lab.make_owner(1)
    lab.lose(2)
    membership.expect_removal_refused(lab, 3)
    membership.replace(lab, 2, 4)
    membership.replace(lab, 1, 5, inviter=lab.members[3])
    lab.make_owner(3)
    lab.lose(3)
    membership.replace(lab, 3, 6, inviter=lab.members[5])
    maintenance.drain_and_reboot_after_failover(lab)
    lab.drill(without_first_link=True)


def revoke(lab: Lab) -> None:
    certificates.revoke(lab)


def witness(lab: Lab) -> None:
    """Leaves members 5 and 6, and the witness 7."""
    membership.add_witness(lab, 7)
    lab.make_owner(4)
    membership.remove(lab, 4)
    lab.drill()


def renumber(lab: Lab) -> None:
    renumbering.move_one(lab)
    lab.drill()
    renumbering.move_all(lab)
    lab.drill(without_first_link=True)


def shrink(lab: Lab) -> None:
    membership.remove(lab, 7)
    membership.remove(lab, lab.owner_id())


def rebuild(lab: Lab) -> None:
    """Restores a backup in the running cluster, and then in a new one with members 1 to 3."""
    recovery.back_up_and_restore(lab)
    recovery.rebuild(lab)
    membership.add(lab, 2)
    membership.add(lab, 3)


def by_hand(lab: Lab) -> None:
    """Leaves members 1, 4 and 5, and the witness 6."""
    membership.add_by_hand(lab, 4)
    membership.remove(lab, 2)
    lab.lose(3)
    membership.add_by_hand(lab, 5, replacing=3)
    lab.make_owner(5)
    lab.drill(without_first_link=True)
    membership.add_by_hand(lab, 6, is_witness=True)


def recover(lab: Lab) -> None:
    recovery.force_quorum(lab, lost=[4, 5])
    membership.add(lab, 7)
    recovery.promote(lab)
    membership.add(lab, 8)
    membership.add(lab, 9)
    lab.drill(without_first_link=True)


Part = Callable[[Lab], None]
PARTS: list[Part] = [
    drain,
    grow,
    configure,
    automate,
    maintain,
    renew,
    upgrade,
    replace,
    revoke,
    witness,
    renumber,
    shrink,
    rebuild,
    by_hand,
    recover,
]
RELEASE_PARTS = [maintain, renew, replace, revoke, witness, renumber, shrink, by_hand, recover]
NEEDS: dict[Part, list[Part]] = {
    **{part: [grow] for part in (automate, maintain, renew, upgrade, replace)},
    revoke: [replace],
    witness: [replace],
    renumber: [witness],
    shrink: [witness],
    by_hand: [rebuild],
    recover: [by_hand],
}
