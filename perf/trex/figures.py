"""Turns TRex's counters into results, and searches for the zero-loss rate. Nothing here talks to a server."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

# The Ethernet header and checksum, which TRex counts as part of a packet.
FRAME_BYTES = 18
# The preamble and the gap between frames.
GAP_BYTES = 20
FRAME_BYTES_MIN = 64
# The outer IPv4 header, and ESP's header, IV, trailer and ICV with AES-GCM.
ESP_BYTES = 54
ESP_ALIGNMENT = 4
ESP_TRAILER_BYTES = 2
# The rest of a link is left for ARP, IKE and the difference between two ports' clocks.
USABLE_SHARE = 0.999
# A generator that sends less than this share of a rate cannot keep up.
KEPT_UP_SHARE = 0.98
# TRex's histogram starts with one bucket for shorter times, and leaves out times from its end on.
HISTOGRAM_START_US, HISTOGRAM_END_US = 10, 1_000_000
# A search ends below this rate, at which a step has too few packets to show a loss.
PPS_MIN = 100
# A search tries at most this multiple of the highest rate that has arrived.
HEADROOM = 2
# An overloaded gateway may deliver almost nothing, so the rate falls by at most this factor in one step.
FALL_MAX = 32
# The packets that may reach a port besides the load, such as ARP and health checks.
OTHER_PPS_MAX = 100


class LoadError(Exception):
    """A reason why no result can be given, with its fix."""


class Limit(StrEnum):
    """The part of the lab that kept the rate from being higher."""

    GATEWAY = "gateway"
    GENERATOR = "generator"
    LINK = "link"
    OPTION = "--mpps"


@dataclass(frozen=True)
class Latency:
    """One-way times in microseconds. A percentile is the upper edge of its bucket."""

    median_us: int
    p99_us: int
    max_us: int

    @staticmethod
    def of(histogram: dict[int, int], samples: int, max_us: int) -> "Latency | None":
        """Reads a histogram whose keys are the lower edges of its buckets. `samples` includes those beyond its end."""
        buckets = sorted((edge, count) for edge, count in histogram.items() if count)
        beyond = samples - sum(histogram.values())
        # The count and the histogram are read at different moments, so a missing sample alone proves no long time.
        if beyond > 0 and max_us >= HISTOGRAM_END_US:
            buckets.append((max_us, beyond))
        if not buckets:
            return None

        # TRex's maximum ignores the first half second.
        last_edge, _ = buckets[-1]
        longest = max_us if max_us >= last_edge else upper_edge(last_edge)
        total = sum(count for _, count in buckets)

        def percentile(share: float) -> int:
            left = math.ceil(share * total)
            for edge, count in buckets:
                left -= count
                if left <= 0:
                    return min(upper_edge(edge), longest)
            return longest

        return Latency(percentile(0.5), percentile(0.99), longest)


def upper_edge(lower_us: int) -> int:
    """Returns the end of a bucket. Each power of ten has nine of them."""
    width: int = 10 ** (len(str(lower_us)) - 1)
    return lower_us + max(width, HISTOGRAM_START_US)


@dataclass(frozen=True)
class Step:
    """The counts of one period of sending, for all its directions together."""

    asked_pps: float
    # The time that the client's clock measured. TRex's own clock slows down when it is overloaded.
    seconds: float
    sent: int
    sent_frame_bytes: int
    received: int
    # The packets that TRex's own ports have dropped.
    port_errors: int
    latency: Latency | None
    # The packets that the receiving ports counted, whether or not they belong to the load.
    port_packets: int

    @property
    def lost(self) -> int:
        return self.sent - self.received

    @property
    def lost_in_generator(self) -> int:
        """Returns how many of the lost packets TRex's own ports or cores have dropped."""
        # Most NICs leave the counting of flows to one core, and ixgbe reports no error if that core's queue is full.
        uncounted = self.port_packets - self.received
        others = OTHER_PPS_MAX * self.seconds
        # Some drivers' counters jump, so a number that the load cannot explain is ignored.
        is_load = others < uncounted <= self.lost + others
        return min(self.lost, max(self.port_errors, uncounted if is_load else 0))

    @property
    def has_broken_filters(self) -> bool:
        """Returns whether TRex overlooks the whole load or all latency samples, although the path works."""
        return self.latency is None if self.received else self.port_packets >= self.sent

    @property
    def loss_percent(self) -> float:
        return 100 * self.lost / self.sent

    @property
    def sent_pps(self) -> float:
        # Sending starts a little before the clock and ends a little after it, but is never faster than asked.
        return min(self.sent / self.seconds, self.asked_pps)

    @property
    def received_pps(self) -> float:
        return self.sent_pps * self.received / self.sent

    @property
    def packet_bits(self) -> float:
        """Returns the mean length of the inner IP packets."""
        return 8 * (self.sent_frame_bytes / self.sent - FRAME_BYTES)

    @property
    def received_gbit_per_s(self) -> float:
        return self.received_pps * self.packet_bits / 1e9

    @property
    def has_kept_up(self) -> bool:
        return self.sent_pps >= KEPT_UP_SHARE * self.asked_pps

    def as_json(self) -> dict[str, float | None]:
        return {
            "asked_mpps": self.asked_pps / 1e6,
            "sent_mpps": self.sent_pps / 1e6,
            "gbit_per_s": self.sent_pps * self.packet_bits / 1e9,
            "received_mpps": self.received_pps / 1e6,
            "received_gbit_per_s": self.received_gbit_per_s,
            "seconds": self.seconds,
            "packets_sent": self.sent,
            "packets_received": self.received,
            "packets_lost": self.lost,
            "loss_percent": self.loss_percent,
            "packets_lost_in_generator": self.lost_in_generator,
            "generator_errors": self.port_errors,
            "latency_median_us": self.latency.median_us if self.latency else None,
            "latency_p99_us": self.latency.p99_us if self.latency else None,
            "latency_max_us": self.latency.max_us if self.latency else None,
        }


def line_rate_pps(sizes: dict[int, float], gbit_per_s: float, esp_bytes: int = 0) -> float:
    """Returns the packet rate that fills a link. `sizes` maps the lengths of the inner packets to their shares."""

    def bytes_on_the_wire(size: int) -> int:
        padding = -(size + ESP_TRAILER_BYTES) % ESP_ALIGNMENT if esp_bytes else 0
        return max(size + esp_bytes + padding + FRAME_BYTES, FRAME_BYTES_MIN) + GAP_BYTES

    mean = sum(bytes_on_the_wire(size) * share for size, share in sizes.items()) / sum(sizes.values())
    return USABLE_SHARE * gbit_per_s * 1e9 / 8 / mean


@dataclass(frozen=True)
class Search:
    steps: list[Step]
    # The fastest step whose loss is tolerated.
    highest: Step | None
    limit: Limit

    def as_json(self) -> dict[str, object]:
        return {
            "ok": self.highest is not None,
            "limit": self.limit,
            "highest": self.highest.as_json() if self.highest else None,
            "steps": [it.as_json() for it in self.steps],
        }


def search(send: Callable[[float], Step], start_pps: float, ceiling: Limit, steps_max: int, loss_percent: float) -> Search:
    """Bisects between the rates with and without loss. `ceiling` says why the search starts no higher."""
    steps: list[Step] = []
    below, tried, above = 0.0, start_pps, start_pps
    limit = ceiling
    while len(steps) < steps_max and tried >= PPS_MIN:
        step = send(tried)
        steps.append(step)
        if step.loss_percent > loss_percent:
            above = step.sent_pps
            limit = Limit.GENERATOR if step.lost_in_generator == step.lost else Limit.GATEWAY
        elif len(steps) == 1:
            limit = ceiling if step.has_kept_up else Limit.GENERATOR
            break
        else:
            below = step.sent_pps

        # Halving alone would use up the steps on the way from a fast link's rate to a much slower gateway's.
        arrived = max(below, *(it.received_pps for it in steps))
        tried = min((below + above) / 2, max(HEADROOM * arrived, tried / FALL_MAX))

    carried = [it for it in steps if it.loss_percent <= loss_percent]
    highest = max(carried, key=lambda it: it.received_pps) if carried else None
    return Search(steps, highest, limit)
