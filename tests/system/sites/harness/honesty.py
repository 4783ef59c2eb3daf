"""Checks that `holdfast status` says OK only if a new user would be served."""

from collections.abc import Callable, Iterable

from .failure import Failure
from .site import Machine


def is_ok(member: Machine) -> bool:
    return member.run("holdfast status 2>/dev/null || true").startswith("OK")


def expect_if_ok(members: Iterable[Machine], visit: Callable[[Machine], None]) -> bool:
    """Calls `visit` with a member whose status is OK, if any. It may fail only if that member has noticed by then.

    Returns whether the visit has succeeded. If not, the caller owes one when the status is OK again.
    """
    member = next(filter(is_ok, members), None)
    if not member:
        return False
    try:
        visit(member)
    except Failure as failure:
        if is_ok(member):
            raise Failure(f"the status of {member.name} is OK, but a new login does not work: {failure}") from None
        return False
    return True
