"""Runs the manual's procedures on sites of emulated machines. Start it with `./scripts/test sites`.

A site is a module with `PARTS`, which run in order on one cluster, and `build`, which starts that
cluster. After a complete run, every command block of the pages in `PAGES` must have passed.
"""

import argparse
import os
import signal
import sys
import traceback
from pathlib import Path

import ansible_role
import aws
import cloud
import entry_point
import lan
import lifecycle
import packages
import upgrade
import vm
from harness.failure import Failure
from harness.manual import Manual
from harness.site import REPOSITORY, Site, say
from lab import NEW, OLD

SITES = {"vm": vm, "lan": lan, "cloud": cloud, "aws": aws, "lifecycle": lifecycle, "upgrade": upgrade}
# The sites that follow no page, and run only when they are named.
TRIALS = {"packages": packages, "ansible": ansible_role, "container": entry_point}
# The sites that install the Debian package in containers, with their pages.
PACKAGED = {"vm": "start.md", "lan": "lan.md", "cloud": "cloud.md"}
NEEDS_DEBIAN = "needs a Debian host: run ./scripts/test systems 12 ./scripts/test sites"
PAGES = [*PACKAGED.values(), "configure.md", "operate.md", "routing.md", "upgrade.md"]
FURTHER_SECTIONS = [("services.md", "Drain a target for maintenance")]
# The blocks of those pages that no site runs, by their first words, each with the reason.
EXEMPT = {
    "holdfast sa rekey": "It lists alternatives, one of them with a made-up SPI.",
    "for unit in holdfastd holdfastd@1": "It needs shards, which tests/system/shards.rs upgrades.",
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./scripts/test sites", description=__doc__)
    parser.add_argument("site", nargs="?", choices=SITES | TRIALS, help="run only this site")
    parser.add_argument("parts", nargs="*", help="run only these parts, and those that they need")
    parser.add_argument("--hold", action="store_true", help="keep a failed site until Ctrl-C")
    parser.add_argument("--programs", type=Path, required=True, help="the programs to test")
    parser.add_argument("--previous", type=Path, help="the programs to upgrade from")
    parser.add_argument("--debian", type=Path, help="the system and the package for containers")
    parser.add_argument("--logs", type=Path, required=True, help="where to save the logs")
    arguments = parser.parse_args()
    known = [part.__name__ for part in (SITES | TRIALS)[arguments.site].PARTS] if arguments.site else []
    if not set(arguments.parts) <= set(known):
        parser.error(f"the parts of {arguments.site} are: {', '.join(known)}")
    if arguments.site in PACKAGED | TRIALS and not arguments.debian:
        parser.error(f"site {arguments.site} {NEEDS_DEBIAN}")
    return arguments


def run_site(name: str, manual: Manual, arguments: argparse.Namespace) -> bool:
    module = (SITES | TRIALS)[name]
    wanted = {part for part in module.PARTS if part.__name__ in arguments.parts} or {*module.PARTS}
    for part in reversed(module.PARTS):
        if part in wanted:
            wanted.update(module.NEEDS.get(part, []))
    say(f"Site {name}")
    releases = {OLD: arguments.previous or arguments.programs, NEW: arguments.programs}
    with Site(releases, arguments.debian) as site:
        try:
            lab = module.build(site, manual)
            for part in filter(wanted.__contains__, module.PARTS):
                say(f"Part {part.__name__}")
                part(lab)
            if name in SITES:
                lab.finish_download()
            return True
        except Failure as failure:
            for frame in traceback.extract_tb(failure.__traceback__)[1:]:
                if "harness" not in Path(frame.filename).parts:
                    say(f"In {Path(frame.filename).name}:{frame.lineno}: {frame.line}")
            say(f"FAILED: {failure}")
            site.save_logs(arguments.logs / name)
            say(f"The machines' logs and files are in {arguments.logs / name}.")
            if arguments.hold:
                enter = f"nsenter --all --target $(pgrep --parent {os.environ['SITE_PID']})"
                for machine in filter(lambda it: it.init, site.machines):
                    say(f"Run a command on {machine.name}: {enter} {' '.join(machine.enter())} COMMAND")
                signal.pause()
            return False


def check_coverage(manual: Manual, pages: set[str]) -> bool:
    sections = [it for it in manual.sections if it.page in pages]
    sections += [manual.section(*it) for it in FURTHER_SECTIONS]
    untested = manual.untested(sections, exempt=tuple(EXEMPT))
    for block in untested:
        say(f"FAILED: no site has run this block as it is written: {block}")
    return not untested


def main() -> int:
    arguments = parse_arguments()
    if "SITE_PID" not in os.environ:
        # The sites run in namespaces that end with this process, however it ends.
        unshare = "setpriv --pdeathsig KILL unshare --cgroup --net --mount --pid --fork --kill-child --mount-proc"
        environment = os.environ | {"SITE_PID": str(os.getpid())}
        os.execvpe("setpriv", [*unshare.split(), sys.executable, "-B", *sys.argv], environment)
    # Process 1 receives only the signals that it handles.
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    manual = Manual(REPOSITORY / "docs")
    if arguments.site:
        return int(not run_site(arguments.site, manual, arguments))
    left_out = {} if arguments.debian else PACKAGED
    for name in left_out:
        say(f"Site {name} is left out, because it {NEEDS_DEBIAN}")
    failed = [it for it in SITES if it not in left_out and not run_site(it, manual, arguments)]
    return int(bool(failed) or not check_coverage(manual, {*PAGES} - {*left_out.values()}))


if __name__ == "__main__":
    sys.exit(main())
