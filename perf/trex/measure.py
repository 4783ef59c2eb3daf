"""Search for the highest rate that Holdfast carries without loss, using a TRex server with two ports."""

import argparse
import json

from figures import Limit
from generator import add_options, connect, directions, run

EPILOG = """Arguments after -- go to the profile, as in: -- --size imix --peers 16. Exit codes: 0 a rate without loss was
found, 1 no such rate or a failure, 2 usage error."""
LIMITS = {
    Limit.GATEWAY: "Holdfast or the peer gateway lost packets at a higher rate",
    Limit.GENERATOR: "TRex could not send or receive more, so Holdfast may be faster",
    Limit.LINK: "this is the line rate, so Holdfast may be faster",
    Limit.OPTION: "no higher rate was tried",
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="perf/load trex", description=__doc__, epilog=EPILOG)
    add_options(parser)
    parser.add_argument("--send", choices=["requests", "answers", "both"], default="both", help="the traffic (default: both)")
    given = parser.parse_args()
    with connect(given) as generator:
        found = generator.search(directions(given, given.send))

    if found.highest:
        rate = f"{found.highest.received_pps / 1e6:.4g} Mpps, {found.highest.received_gbit_per_s:.4g} Gbit/s"
        loss = f"with at most {given.loss:g}% loss" if given.loss else "without loss"
        print(f"highest rate {loss}: {rate}{' in both directions together' if given.send == 'both' else ''}")
        print(f"limit: {found.limit} ({LIMITS[found.limit]})")
    else:
        print(f"every rate lost packets\nlimit: {found.limit}")
    if given.json:
        given.json.write_text(json.dumps(found.as_json(), indent=2) + "\n")
    return 0 if found.highest else 1


if __name__ == "__main__":
    run(main)
