"""Measure a cluster with a TRex server, and print a report without keys, names or addresses."""

import argparse
import json
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime

from figures import LoadError, Search, Step
from generator import Generator, add_options, connect, directions, latencies, run
from member import Member
from trex.stl.api import STLError

EPILOG = """Arguments after -- go to the profile, as in: -- --peers 16. Exit codes: 0 every search found a rate, 1 a search
found none or a failure, 2 usage error."""
SIZES = ["64", "imix", "1420"]
DIRECTIONS = ["requests", "answers"]
SWITCHOVER_SIZE = "imix"
# The share of the zero-loss rate that is sent during a switchover, so that any loss is the switchover's.
SWITCHOVER_SHARE = 0.5
LEGEND = """\
Requests are decrypted, and answers are encrypted. Rates count the inner IP packets that arrived. Latency is one way,
through both gateways, at the given rate. The limit `gateway` means that Holdfast or the peer gateway lost packets at a
higher rate. With any other limit, Holdfast may be faster."""


@dataclass(frozen=True)
class Rate:
    direction: str
    size: str
    search: Search
    # The packets that the owner dropped in all steps, by reason.
    drops: dict[str, int]


def measure_rate(generator: Generator, member: Member, direction: str, size: str) -> Rate:
    print(f"\n{direction}, size {size}", file=sys.stderr)
    before = member.drops()
    found = generator.search(directions(generator.given, direction, "--size", size))
    drops = {reason: count - before.get(reason, 0) for reason, count in member.drops().items()}
    return Rate(direction, size, found, {reason: count for reason, count in drops.items() if count > 0})


def measure_switchover(generator: Generator, member: Member, rate: Rate) -> Step | str:
    """Moves the ownership in the middle of a step. Returns the step, or why there is none."""
    if not rate.search.highest:
        return "no rate without loss was found"
    if not member.has_ready_standby():
        return "the cluster has no ready standby"

    def switch_over() -> None:
        time.sleep(generator.given.seconds / 2)
        member.switch_over()
        time.sleep(generator.given.seconds / 2)

    load = directions(generator.given, rate.direction, "--size", rate.size)
    next_hop = generator.find_next_hops()[load[0].sender]
    generator.warm_up(load[0])
    step = generator.send(load, SWITCHOVER_SHARE * rate.search.highest.sent_pps, switch_over)
    if generator.find_next_hops()[load[0].sender] != next_hop:
        return "TRex kept sending to the previous owner's MAC address; set addresses.virtual_router_id"
    return step


def measure_switchovers(generator: Generator, member: Member, rates: list[Rate]) -> dict[str, Step | str]:
    """Measures one switchover for each direction. The second undoes the first."""
    results: dict[str, Step | str] = {}
    for rate in (it for it in rates if it.size == SWITCHOVER_SIZE):
        print(f"\n{rate.direction}, switchover", file=sys.stderr)
        try:
            results[rate.direction] = measure_switchover(generator, member, rate)
        except (LoadError, STLError) as error:
            # The rates are still worth a report, but the message may have addresses.
            print(f"perf/load: {error}", file=sys.stderr)
            results[rate.direction] = "of an error"
    return results


def settings_of(given: argparse.Namespace) -> dict[str, str]:
    flows, addresses = directions(given, "requests")[0].spread()
    link = f"{given.link_gbit:g} Gbit/s" if given.link_gbit else "as fast as the TRex ports"
    return {
        "Date": f"{datetime.now(UTC):%Y-%m-%d}",
        "Search": f"at most {given.steps} steps of {given.seconds:g} s, tolerating {given.loss:g}% loss",
        "Highest rate to try": f"{given.mpps:g} Mpps" if given.mpps else "the line rate",
        "ESP link": f"{link}, {given.overhead} bytes of overhead",
        "Traffic": f"{flows} UDP flows, inner addresses: {addresses}",
    }


def table(rows: list[tuple[object, ...]]) -> str:
    """Returns a Markdown table whose first row has the titles."""
    widths = [max(len(str(it)) for it in column) for column in zip(*rows, strict=True)]
    lines = [rows[0], tuple("-" * it for it in widths), *rows[1:]]
    padded = ([str(it).ljust(width) for it, width in zip(line, widths, strict=True)] for line in lines)
    return "\n".join(f"| {' | '.join(it)} |" for it in padded)


def text_of(facts: dict[str, dict[str, str]], rates: list[Rate], switchovers: dict[str, Step | str]) -> str:
    rows: list[tuple[object, ...]] = [
        ("Direction", "Size", "Mpps", "Gbit/s", "Sent", "Received", "Median us", "p99 us", "Max us", "Limit")
    ]
    drops = []
    for rate in rates:
        cells: tuple[object, ...] = ("none", *"-" * 6)
        if best := rate.search.highest:
            cells = (f"{best.received_pps / 1e6:.4g}", f"{best.received_gbit_per_s:.4g}", best.sent, best.received, *latencies(best))
        rows.append((rate.direction, rate.size, *cells, rate.search.limit))
        reasons = ", ".join(f"{reason} {count}" for reason, count in rate.drops.items()) or "none"
        lost = sum(it.lost for it in rate.search.steps)
        drops.append(f"* {rate.direction}, {rate.size}: {lost} packets lost; the owner's drops: {reasons}")

    moves = []
    for direction, step in switchovers.items():
        if isinstance(step, str):
            moves.append(f"* {direction}: not measured, because {step}")
            continue
        loss = f"{step.lost} of {step.sent} packets lost ({1000 * step.lost / step.sent_pps:.3g} ms of traffic)"
        if step.lost_in_generator:
            loss += f", {step.lost_in_generator} of them in TRex itself,"
        moves.append(f"* {direction}: {loss} at {step.sent_pps / 1e6:.4g} Mpps, longest latency {latencies(step)[-1]} us")

    sections = {
        "Zero-loss rate": f"{table(rows)}\n\n{LEGEND}",
        "Switchover with IMIX": "\n".join(moves),
        "Losses in all steps of each search": "\n".join(drops),
    }
    sections |= {title: "\n".join(f"* {name}: {value}" for name, value in it.items()) for title, it in facts.items()}
    return "# Holdfast load test\n\n" + "\n\n".join(f"## {title}\n\n{text}" for title, text in sections.items())


def main() -> int:
    parser = argparse.ArgumentParser(prog="perf/load report", description=__doc__, epilog=EPILOG)
    add_options(parser)
    parser.add_argument("--owner", required=True, metavar="USER@HOST", help="the SSH destination of the cluster's owner")
    given = parser.parse_args()
    settings = settings_of(given)
    member = Member(given.owner)
    with connect(given) as generator:
        facts = {"Gateway": member.describe(), "Generator": generator.describe(), "Settings": settings}
        rates = [measure_rate(generator, member, direction, size) for direction in DIRECTIONS for size in SIZES]
        switchovers = measure_switchovers(generator, member, rates)

    print(text_of(facts, rates, switchovers), flush=True)
    if given.json:
        results = {title.lower(): it for title, it in facts.items()} | {
            "rates": [{"direction": it.direction, "size": it.size, "drops": it.drops} | it.search.as_json() for it in rates],
            "switchovers": {name: {"not_measured": it} if isinstance(it, str) else it.as_json() for name, it in switchovers.items()},
        }
        given.json.write_text(json.dumps(results, indent=2) + "\n")
    return 0 if all(it.search.highest for it in rates) else 1


if __name__ == "__main__":
    run(main)
