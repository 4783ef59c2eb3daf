"""Search for the highest rate that Holdfast carries without loss, using a TRex server with two ports."""
import argparse
import json
import pathlib
import sys

import lbr_trex_client  # noqa: F401  (it makes the package `trex` known)
from trex.stl.api import STLClient, STLError, STLProfile

PROFILE = pathlib.Path(__file__).with_name("holdfast.py")
# What is on its way when sending ends still counts.
SETTLE_MS = 500
COLUMNS = "{:>10} {:>10} {:>10} {:>12} {:>10} {:>12} {:>10}"


def arguments():
    parser = argparse.ArgumentParser(
        prog="perf/load trex", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter,
        epilog="Arguments after -- go to the profile, as in: -- --size imix --peers 16. Exit codes: 0 a rate without "
               "loss was found, 1 no such rate or a failure, 2 usage error.")
    parser.add_argument("--server", required=True, metavar="HOST", help="the host that runs ./t-rex-64 -i")
    parser.add_argument("--peers-port", type=int, default=0, metavar="N", help="the TRex port at the peer gateway")
    parser.add_argument("--targets-port", type=int, default=1, metavar="N", help="the TRex port on the inside network")
    parser.add_argument("--send", choices=["requests", "answers", "both"], default="both")
    parser.add_argument("--mpps", type=float, default=10.0, help="the highest rate to try in each direction")
    parser.add_argument("--steps", type=int, default=10, help="the number of steps of the binary search")
    parser.add_argument("--seconds", type=float, default=10.0, help="the duration of each step")
    parser.add_argument("--loss", type=float, default=0.0, metavar="PERCENT", help="the packet loss to tolerate")
    parser.add_argument("--json", metavar="FILE", help="also write the results as JSON")
    parser.add_argument("tunables", nargs="*", help=argparse.SUPPRESS)
    return parser.parse_args()


class Way:
    """What one port sends and the other should receive; its packets are counted in a group of their own."""

    def __init__(self, name, sender, receiver, group, tunables):
        self.sender, self.receiver, self.group = sender, receiver, group
        profile = STLProfile.load(str(PROFILE), tunables=["--send", name, "--stats", str(group), *tunables])
        if profile is None:  # it has told what is wrong with the tunables
            sys.exit(2)
        self.streams = profile.get_streams()

    def counted(self, stats):
        groups = [stats["flow_stats"][group] for group in (self.group, self.group + 1)]
        sent = sum(group["tx_pkts"][self.sender] for group in groups)
        octets = sum(group["tx_bytes"][self.sender] for group in groups)
        received = sum(group["rx_pkts"][self.receiver] for group in groups)
        return sent, octets, received, stats["latency"][self.group + 1]["latency"]


def ways(given):
    peers, targets = given.peers_port, given.targets_port
    both = [("requests", peers, targets, 1), ("answers", targets, peers, 3)]
    return [Way(*way, given.tunables) for way in both if given.send in (way[0], "both")]


def ask_for_next_hops(client, ports):
    """A server does so when it starts and never again, while the owner may have changed."""
    client.set_service_mode(ports=ports)
    client.resolve(ports=ports)
    client.set_service_mode(ports=ports, enabled=False)


def step(client, loads, mpps, seconds):
    """Sends at one rate, and tells what came of it, all ways together."""
    ports = [way.sender for way in loads]
    client.clear_stats()
    client.start(ports=ports, mult=f"{mpps * 1e6:.0f}pps", duration=seconds, force=True)
    client.wait_on_traffic(ports=ports, rx_delay_ms=SETTLE_MS)
    groups = [group for way in loads for group in (way.group, way.group + 1)]
    stats = client.get_pgid_stats(groups)
    sent, octets, received, latencies = zip(*(way.counted(stats) for way in loads))
    lost = sum(sent) - sum(received)
    if lost < 0:
        sys.exit("perf/load: more packets arrived than were sent, so a gateway fragments them, which would hide losses. "
                 "Choose a --size that fits its tunnel.")
    return {
        "asked_mpps": round(mpps * len(loads), 6),
        "sent_mpps": round(sum(sent) / seconds / 1e6, 6),
        "gbit_per_s": round(sum(octets) * 8 / seconds / 1e9, 6),
        "packets_sent": sum(sent),
        "packets_lost": lost,
        "loss_percent": round(100 * lost / max(sum(sent), 1), 6),
        "latency_mean_us": max(latency["average"] for latency in latencies),
        "latency_max_us": max(latency["total_max"] for latency in latencies),
    }


def search(client, loads, given):
    """Halves the distance between what was carried and what was not."""
    carried, tried = 0.0, given.mpps
    above, steps = given.mpps, []
    for _ in range(given.steps):
        found = step(client, loads, tried, given.seconds)
        steps.append(found)
        print(COLUMNS.format(*(found[name] for name in found if name != "packets_sent")), flush=True)
        if found["loss_percent"] <= given.loss:
            carried = tried
        else:
            above = tried
        if carried == given.mpps:
            break
        tried = (carried + above) / 2
    return steps


def main():
    given = arguments()
    loads = ways(given)
    client = STLClient(server=given.server)
    try:
        client.connect()
        ports = [given.peers_port, given.targets_port]
        client.reset(ports=ports)
        if "--mac" not in given.tunables:
            ask_for_next_hops(client, ports)
        for way in loads:
            client.add_streams(way.streams, ports=[way.sender])
        print(COLUMNS.format("set Mpps", "sent Mpps", "Gbit/s", "lost", "loss %", "latency us", "max us"))
        steps = search(client, loads, given)
    except STLError as error:
        print(f"perf/load: {error}", file=sys.stderr)
        return 1
    finally:
        client.disconnect()
    carried = [found for found in steps if found["loss_percent"] <= given.loss]
    best = max(carried, key=lambda found: found["sent_mpps"], default=None)
    print(f"highest rate without loss: {best['sent_mpps']} Mpps, {best['gbit_per_s']} Gbit/s" if best else "every rate lost packets")
    if given.json:
        findings = {"ok": best is not None, "highest": best, "steps": steps}
        pathlib.Path(given.json).write_text(json.dumps(findings, indent=2) + "\n")
    return 0 if best else 1


if __name__ == "__main__":
    sys.exit(main())
