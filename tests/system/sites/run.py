"""Runs the manual's procedures on sites of emulated machines. Start it with `./scripts/test sites`.

A site is a module with `PARTS`, which run in order on one cluster, and `build`, which starts that
cluster. Each site has its own process and namespaces, so several run side by side.
Without a site's name or `--full`, the run leaves out `RELEASE_SITES` and each site's `RELEASE_PARTS`.
Every command block of `PAGES` must pass, and with `--full` also every block of `RELEASE_PAGES`.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import traceback
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ansible_role
import api_clients
import arm64
import aws
import balancer
import cloud
import directory
import entry_point
import faults
import generators
import guest
import installed
import lan
import lifecycle
import netplan
import network_manager
import package_upgrade
import packages
import rpm_guest
import servers
import soak
import upgrade
import vm
import zones
from harness.failure import Failure, expect
from harness.manual import Manual
from harness.site import REPOSITORY, Site, say
from lab import NEW, OLD

# The longest sites come first, so that all end at about the same time.
SITES = {
    "lifecycle": lifecycle,
    "lan": lan,
    "vm": vm,
    "faults": faults,
    "upgrade": upgrade,
    "cloud": cloud,
    "balancer": balancer,
    "zones": zones,
    "aws": aws,
}
# The sites whose subjects rarely change, and which CI therefore leaves to `./scripts/test all`.
RELEASE_SITES = {"cloud", "balancer", "zones", "aws"}
# A site mostly waits, but members that get too little CPU time lose their lease.
JOBS = len(os.sched_getaffinity(0)) + 1
# A failure is repeated at the end, because the other sites print thousands of lines after it.
REPEATED_LINES = 60
# The sites that run only when they are named.
TRIALS = {"packages": packages, "ansible": ansible_role, "container": entry_point, "guest": guest, "api": api_clients, "arm64": arm64}
TRIALS |= {"package_upgrade": package_upgrade, "rpm": rpm_guest, "installed": installed, "soak": soak}
TRIALS |= {"netplan": netplan, "network_manager": network_manager, "directory": directory, "servers": servers}
TRIALS |= {"generators": generators}
# The sites that install the Debian package in containers, with their pages.
PACKAGED = {"vm": "start.md", "lan": "lan.md", "cloud": "cloud.md", "zones": "cloud.md", "balancer": "cloud.md"}
NEEDS_DEBIAN = "needs a Debian host: run ./scripts/test systems 12 ./scripts/test sites"
PAGES = {"api.md", "configure.md", "lan.md", "start.md"}
RELEASE_PAGES = {"cloud.md", "operate.md", "routing.md", "upgrade.md"}
# The tested sections of other pages, by the sites that run them.
FURTHER_SECTIONS = {
    "lifecycle": [("services.md", "Drain a target for maintenance")],
    "lan": [("peers.md", "Add a branch"), ("access.md", "Groups")],
}
# The blocks of those pages that no site runs, by their first words, each with the reason.
EXEMPT = {
    "./scripts/install": "It takes minutes, so `./scripts/test install` runs it.",
    "holdfast sa rekey": "It lists alternatives, one of them with a made-up SPI.",
    "for unit in holdfastd holdfastd@1": "It needs shards, which tests/system/shards.rs upgrades.",
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./scripts/test sites", description=__doc__)
    parser.add_argument("site", nargs="?", choices=SITES | TRIALS, help="run only this site")
    parser.add_argument("parts", nargs="*", help="run only these parts, and those that they need")
    parser.add_argument("--full", action="store_true", help="also run the sites and parts that CI leaves out")
    parser.add_argument("--hold", action="store_true", help="keep a failed site until Ctrl-C")
    parser.add_argument("--jobs", type=int, default=JOBS, help="how many sites run at the same time")
    parser.add_argument("--passed", type=Path, help="where one site records the blocks that have passed")
    parser.add_argument("--programs", type=Path, required=True, help="the programs to test")
    parser.add_argument("--previous", type=Path, help="the programs to upgrade from")
    parser.add_argument("--debian", type=Path, help="the system and the package for containers")
    parser.add_argument("--logs", type=Path, required=True, help="where to save the logs")
    arguments = parser.parse_args()
    known = [part.__name__ for part in (SITES | TRIALS)[arguments.site].PARTS] if arguments.site else []
    if not set(arguments.parts) <= set(known):
        parser.error(f"the parts of {arguments.site} are: {', '.join(known)}")
    if arguments.site in PACKAGED | TRIALS and arguments.site not in ("api", "directory", "servers", "generators") and not arguments.debian:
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
                manual.after_step()
            if name in SITES:
                lab.finish_download()
                expect(lab.visitor and lab.visitor.logins(), "no new login was tried")
                say(f"  {lab.visitor.logins()} new logins were tried.")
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


def check_coverage(manual: Manual, pages: set[str], sites: list[str]) -> bool:
    sections = [it for it in manual.sections if it.page in pages]
    sections += [manual.section(*it) for site in sites for it in FURTHER_SECTIONS.get(site, [])]
    untested = manual.untested(sections, exempt=tuple(EXEMPT))
    for block in untested:
        say(f"FAILED: no site has run this block as it is written: {block}")
    return not untested


def selected_parts(name: str, is_full: bool) -> list[str]:
    left_out = [] if is_full else getattr(SITES[name], "RELEASE_PARTS", [])
    return [part.__name__ for part in SITES[name].PARTS if part not in left_out]


def run_in_own_process(name: str, parts: list[str], manual: Manual) -> str:
    """Runs a site, prints its lines under its name, and marks the blocks that it has passed.

    Returns the last lines of a site that has failed, and otherwise nothing.
    """
    last: deque[str] = deque(maxlen=REPEATED_LINES)
    with tempfile.NamedTemporaryFile("r") as passed:
        words = [sys.executable, "-B", sys.argv[0], name, *parts, *sys.argv[1:], "--passed", passed.name]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as site:
            for line in site.stdout or []:
                last.append(f"{name:10}{line}")
                print(last[-1], end="", flush=True)
        blocks = manual.blocks()
        for index in json.loads(passed.read() or "[]"):
            blocks[index].has_passed = True
    return "".join(last) + f"{name:10}ended with {site.returncode}" if site.returncode else ""


def run_all(manual: Manual, arguments: argparse.Namespace) -> bool:
    # The sites end with this process, which must therefore not wait for them after Ctrl-C.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    left_out = {} if arguments.debian else PACKAGED
    for name in left_out:
        say(f"Site {name} is left out, because it {NEEDS_DEBIAN}")
    names = [it for it in SITES if it not in left_out and (arguments.full or it not in RELEASE_SITES)]
    pages = PAGES | RELEASE_PAGES if arguments.full else PAGES
    with ThreadPoolExecutor(max(arguments.jobs, 1)) as pool:
        runs = {it: pool.submit(run_in_own_process, it, selected_parts(it, arguments.full), manual) for it in names}
    failed = {name: run.result() for name, run in runs.items() if run.result()}
    if failed:
        print("", *failed.values(), sep="\n\n")
        say(f"FAILED: {', '.join(failed)}")
    return not failed and check_coverage(manual, pages - {*left_out.values()}, names)


def main() -> int:
    arguments = parse_arguments()
    manual = Manual(REPOSITORY / "docs")
    if not arguments.site:
        return int(not run_all(manual, arguments))
    if "SITE_PID" not in os.environ:
        # The site runs in namespaces that end with this process, however it ends.
        unshare = "setpriv --pdeathsig KILL unshare --cgroup --net --mount --pid --fork --kill-child --mount-proc"
        environment = os.environ | {"SITE_PID": str(os.getpid())}
        os.execvpe("setpriv", [*unshare.split(), sys.executable, "-B", *sys.argv], environment)
    # Process 1 receives only the signals that it handles.
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    has_passed = run_site(arguments.site, manual, arguments)
    if arguments.passed:
        arguments.passed.write_text(json.dumps([at for at, it in enumerate(manual.blocks()) if it.has_passed]))
    return int(not has_passed)


if __name__ == "__main__":
    sys.exit(main())
