"""Sends the packets of holdfast.py from a TRex server with two ports, and counts them."""

import argparse
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

import lbr_trex_client  # noqa: F401 - It makes the package `trex` known.
from announcer import Announcer, layers_of
from figures import (
    ESP_BYTES,
    FRAME_BYTES,
    PPS_MIN,
    Latency,
    Limit,
    LoadError,
    Search,
    Step,
    line_rate_pps,
    search,
)
from trex.stl.api import STLClient, STLError, STLProfile

PROFILE = Path(__file__).with_name("holdfast.py")
# Packets that are on their way when sending ends still count. TRex also updates its longest latency every 500 ms.
SETTLE_MS = 600
# TRex stops by itself this long after a step should have ended, in case this script has died.
OVERRUN_S = 120
# TRex handles each latency sample in software. Samples are small packets, so too many would change a mix of sizes.
SAMPLES_PER_S_MAX, SAMPLES_SHARE = 1000, 0.05
WARM_UP_PPS, WARM_UP_S, WARM_UPS_MAX = 240, 0.25, 10
COLUMNS = "{:>10} {:>10} {:>13} {:>8} {:>10} {:>8} {:>10} {:>8} {:>8}"


def positive(text: str) -> float:
    if not 0 < float(text) < float("inf"):
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return float(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Adds the options that describe the lab and the search."""
    add = parser.add_argument
    add("--server", required=True, metavar="HOST", help="the host that runs ./t-rex-64 -i")
    add("--peers-port", type=int, default=0, metavar="N", help="the TRex port at the peer gateway (default: 0)")
    add("--targets-port", type=int, default=1, metavar="N", help="the TRex port on the inside network (default: 1)")
    add("--link-gbit", type=positive, metavar="N", help="the speed of the link that carries ESP (default: that of the TRex ports)")
    add("--overhead", type=int, default=ESP_BYTES, metavar="BYTES",
        help=f"the bytes that the tunnel adds to a packet (default: {ESP_BYTES}, for AES-GCM in IPv4; NAT traversal adds 8)")
    add("--mpps", type=positive, help="the highest rate to try in each direction (default: the line rate)")
    add("--steps", type=int, default=10, choices=range(1, 31), metavar="N", help="the steps of a binary search (default: 10)")
    add("--seconds", type=positive, default=10.0, help="the duration of each step (default: 10)")
    add("--loss", type=float, default=0.0, metavar="PERCENT", help="the packet loss to tolerate (default: 0)")
    add("--json", type=Path, metavar="FILE", help="also write the results as JSON")
    add("tunables", nargs="*", help=argparse.SUPPRESS)


@dataclass(frozen=True)
class Direction:
    """The traffic that one port sends and the other should receive."""

    name: str
    sender: int
    receiver: int
    # The packet group of the load. The latency samples have the next one.
    group: int
    tunables: list[str]

    def streams(self, *more: str) -> Any:
        profile = STLProfile.load(str(PROFILE), tunables=[*self.tunables, "--send", self.name, *more])
        if profile is None:
            # The profile has printed what is wrong with the tunables.
            sys.exit(2)
        return profile.get_streams()

    def sizes(self) -> dict[int, float]:
        """Returns the lengths of the inner packets, with their shares."""
        return {it.get_pkt_len() - FRAME_BYTES: it.to_json()["mode"]["rate"]["value"] for it in self.streams()}

    def spread(self) -> tuple[int, int]:
        """Returns the numbers of flows and of inner addresses."""
        flows = self.streams()[0].to_json()["vm"]["instructions"][0]
        return flows["limit_flows"], flows["ip_max"] - flows["ip_min"] + 1


def directions(given: argparse.Namespace, send: str, *tunables: str) -> list[Direction]:
    peers, targets, words = given.peers_port, given.targets_port, [*given.tunables, *tunables]
    both = [Direction("requests", peers, targets, 1, words), Direction("answers", targets, peers, 3, words)]
    return [it for it in both if send in (it.name, "both")]


class Generator:
    """A connected TRex server. Its progress goes to standard error."""

    def __init__(self, client: Any, given: argparse.Namespace, announcer: Announcer) -> None:
        self.client, self.given, self.announcer = client, given, announcer
        self.ports: list[int] = [given.peers_port, given.targets_port]

    def find_next_hops(self) -> dict[int, str]:
        """Resolves each port's next hop, which a server does only at its start. Returns the MAC addresses by port."""
        addressed = [it for it in self.ports if layers_of(self.client, it)["ipv4"]["state"] != "none"]
        if addressed and "--mac" not in self.given.tunables:
            with self.announcer.pause:
                self.client.set_service_mode(ports=addressed)
                self.client.resolve(ports=addressed, retries=2, verbose=False)
                self.client.set_service_mode(ports=addressed, enabled=False)
        return {it: layers_of(self.client, it)["ether"]["dst"] for it in self.ports}

    def ceiling(self, load: list[Direction]) -> tuple[float, Limit]:
        """Returns the highest rate to try in each direction, and what sets it."""
        speed = min(self.client.get_port_attr(it)["speed"] for it in self.ports)
        if not speed:
            raise LoadError("a TRex port reports no speed. Check its link, or set `port_speed` in Mbit/s in trex_cfg.yaml.")
        sizes = load[0].sizes()
        tunnel = line_rate_pps(sizes, self.given.link_gbit or speed, self.given.overhead)
        link = min(line_rate_pps(sizes, speed), tunnel)
        if self.given.mpps and self.given.mpps * 1e6 < link:
            return self.given.mpps * 1e6, Limit.OPTION
        return link, Limit.LINK

    def send(self, load: list[Direction], pps: float, meanwhile: Callable[[], object]) -> Step:
        """Sends at a rate in each direction until `meanwhile` returns."""
        senders = [it.sender for it in load]
        samples = min(SAMPLES_PER_S_MAX, pps * SAMPLES_SHARE)
        # New streams start with empty statistics. Clearing them would not reset the server's longest latency.
        self.client.remove_all_streams(ports=senders)
        for it in load:
            self.client.add_streams(it.streams("--stats", str(it.group), "--samples", str(samples)), ports=[it.sender])

        self.client.clear_stats(ports=self.ports)
        self.client.start(ports=senders, mult=f"{pps:.3f}pps", duration=self.given.seconds + OVERRUN_S)
        began = time.monotonic()
        try:
            meanwhile()
            seconds = time.monotonic() - began
        finally:
            self.client.stop(ports=senders, rx_delay_ms=SETTLE_MS)
        self.announcer.check()
        return self.count(load, pps * len(load), seconds)

    def count(self, load: list[Direction], asked_pps: float, seconds: float) -> Step:
        groups = [(it, group) for it in load for group in (it.group, it.group + 1)]
        stats = self.client.pgid_stats.get_stats([group for _, group in groups], relative=False)
        flows = stats["flow_stats"]
        sent = sum(flows[group]["tx_pkts"][it.sender] for it, group in groups)
        frame_bytes = sum(flows[group]["tx_bytes"][it.sender] for it, group in groups)
        received = sum(flows[group]["rx_pkts"][it.receiver] for it, group in groups)
        if not sent:
            raise LoadError("TRex has sent nothing. Check its links and its log, or raise --seconds.")
        # In the sums, one group's surplus could cancel another's loss.
        if any(flows[group]["rx_pkts"][it.receiver] > flows[group]["tx_pkts"][it.sender] for it, group in groups):
            raise LoadError(
                "more packets arrived than were sent, so a gateway fragments or duplicates them, which would hide losses. "
                "Raise the MTU of the peer gateway's tunnel, or send smaller packets."
            )

        histogram: dict[int, int] = {}
        samples = longest_us = 0
        for it in load:
            times = stats["latency"][it.group + 1]["latency"]
            for edge, count in times["histogram"].items():
                histogram[edge] = histogram.get(edge, 0) + count
            samples += flows[it.group + 1]["rx_pkts"][it.receiver]
            longest_us = max(longest_us, round(times["total_max"]))

        ports = self.client.get_stats(ports=self.ports)
        errors = sum(ports[it.sender]["oerrors"] + ports[it.receiver]["ierrors"] for it in load)
        port_packets = sum(ports[it.receiver]["ipackets"] for it in load)
        latency = Latency.of(histogram, samples, longest_us)
        return Step(asked_pps, seconds, sent, frame_bytes, received, errors, latency, port_packets)

    def warm_up(self, direction: Direction) -> None:
        """Sends a few packets until the gateways know their neighbours, so that the first step loses none to that."""
        for _ in range(WARM_UPS_MAX):
            step = self.send([direction], WARM_UP_PPS, lambda: time.sleep(WARM_UP_S))
            if not step.lost:
                return
        if step.has_broken_filters:
            raise LoadError(
                f"{direction.name} arrive at TRex port {direction.receiver}, but its filters miss the flows or the latency "
                "samples. Start TRex with --software."
            )
        if not step.received:
            raise LoadError(
                f"no {direction.name} arrive at TRex port {direction.receiver}. "
                "Check the tunnel, the peer gateway's routes and `holdfast drop-reasons`."
            )

    def search(self, load: list[Direction]) -> Search:
        pps, ceiling = self.ceiling(load)
        if pps < PPS_MIN:
            raise LoadError(f"--mpps and --link-gbit must allow at least {PPS_MIN} packets per second.")
        for it in load:
            self.warm_up(it)

        def step(total_pps: float) -> Step:
            found = self.send(load, total_pps / len(load), lambda: time.sleep(self.given.seconds))
            print(row(found), file=sys.stderr, flush=True)
            return found

        titles = "asked Mpps", "sent Mpps", "received Mpps", "Gbit/s", "lost", "loss %", "median us", "p99 us", "max us"
        print(COLUMNS.format(*titles), file=sys.stderr, flush=True)
        return search(step, pps * len(load), ceiling, self.given.steps, self.given.loss)

    def describe(self) -> dict[str, str]:
        """Returns the server's version and hardware, without its name and addresses."""
        system = self.client.get_server_system_info()
        facts = {
            "TRex": self.client.get_server_version()["version"],
            "CPU": system["core_type"],
            "Sending cores": str(system["dp_core_count"]),
        }
        for port in self.ports:
            it = self.client.get_port_attr(port)
            facts[f"Port {port}"] = f"{it['description']}, driver {it['driver']}, {it['speed']:g} Gbit/s"
        return facts


def latencies(step: Step) -> tuple[object, ...]:
    return (step.latency.median_us, step.latency.p99_us, step.latency.max_us) if step.latency else ("-",) * 3


def row(step: Step) -> str:
    rates = (f"{it / 1e6:.6f}" for it in (step.asked_pps, step.sent_pps, step.received_pps))
    return COLUMNS.format(*rates, f"{step.received_gbit_per_s:.4f}", step.lost, f"{step.loss_percent:.3g}", *latencies(step))


@contextmanager
def connect(given: argparse.Namespace) -> Iterator[Generator]:
    """Takes over the two ports of the server, and stops their traffic afterwards."""
    client = STLClient(server=given.server)
    try:
        try:
            client.connect()
            ports = [given.peers_port, given.targets_port]
            if len(set(ports) & set(client.get_all_ports())) != len(ports):
                raise LoadError(f"--peers-port and --targets-port must be two of the server's ports {client.get_all_ports()}.")
            client.reset(ports=ports)
            with Announcer(given.server, *ports) as announcer:
                generator = Generator(client, given, announcer)
                generator.find_next_hops()
                yield generator
        finally:
            client.disconnect()
    except STLError as error:
        raise LoadError(f"TRex: {error.brief()}") from None


def run(main: Callable[[], int]) -> NoReturn:
    """Runs a command, and shows an expected failure without a traceback."""
    try:
        sys.exit(main())
    except (LoadError, OSError) as error:
        sys.exit(f"perf/load: {error}")
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
