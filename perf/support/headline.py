"""Writes the README's table of headline figures from the stored results. `./perf/headline` runs it."""

import csv
import re
import sys
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parents[2]
BEGIN, END = "<!-- headline: written by ./perf/headline -->\n", "<!-- headline: end -->"
# The mean length of an IMIX packet.
IMIX_BITS = 8 * (7 * 64 + 4 * 570 + 1420) / 12

origins: set[tuple[str, str]] = set()


def figure(benchmark: str, column: str, **fields: str) -> float:
    """Returns the median of a column in the rows that have these fields, and notes where they were measured."""
    with (ROOT / f"perf/results/{benchmark}.csv").open(newline="") as file:
        rows = [row for row in csv.DictReader(file) if fields.items() <= row.items()]
    if not rows:
        sys.exit(f"perf/results/{benchmark}.csv has no row with {fields}; run ./perf/headline")
    origins.update((row["commit"], row["cpu"]) for row in rows)
    return median(float(row[column]) for row in rows)


def table() -> str:
    def outage(system: str, sas: str, column: str = "outage_ms") -> str:
        return f"{figure('failover', column, system='holdfast_' + system, sas=sas):.0f} ms"

    def best(direction: str) -> float:
        what = "rate: zero-loss throughput"
        return figure("cluster", "value", direction=direction, size="1420", sas="1", what=what)

    def tcp(nat: str) -> str:
        own, other = (figure("iperf3", "mbit_per_s", case=it, nat=nat) for it in ("holdfast-af_packet", "wireguard-go"))
        return f"{own / 1000:.1f} Gbit/s, or {own / other:.1f} times `wireguard-go`"

    mix = figure("mixed", "mpps_p50", what="full mix", implementation="holdfast")
    login, charon = (
        figure("handshakes", "cpu_us_each", gateway=it, method="RSA-2048") for it in ("Holdfast one member", "strongSwan's charon")
    )
    return f"""\
| Measurement | Result | Conditions |
|---|---|---|
| Failover, one tunnel | {outage("kill", "1")}, or {outage("guarded_kill", "1")} after a daemon crash | \
The standbys wait for the killed owner's lease to expire, as after a machine failure, unless the guardian (crash monitor) \
reports the crash. |
| Failover, 1,000 active tunnels | \
{outage("kill", "1000")}; {outage("kill", "1000", "tunnels_p99_ms")} at the 99th percentile | \
The first figure is for a busy tunnel. The others send five packets a second, so one lost packet counts as 200 ms. \
They refuse rekeys. |
| Planned switchover, 1,000 active tunnels | {outage("handover", "1000", "tunnels_p99_ms")} at the 99th percentile | \
The same tunnels |
| Throughput per core, mixed traffic | {mix * IMIX_BITS / 1000:.1f} Gbit/s, {mix:.2f} Mpps | \
10,000 tunnels with three ciphers, mixed sizes (IMIX), source NAT, ECMP, traffic between peers, access rules, services, \
rekeys and logins. With headroom for a switchover, plan for half of that. |
| Throughput per core, best case | {best("encrypt"):.1f} Gbit/s encrypted, or {best("decrypt"):.1f} decrypted | \
One AES-128-GCM tunnel with packets of 1420 bytes, without loss |
| One TCP flow on ordinary interfaces | {tcp("")} | Two gateways and an emulated wire |
| The same behind NAT | {tcp("yes")} | ESP travels in UDP, which Linux can send in merged frames. |
| CPU time for a login | {login / 1000:.1f} ms, or {login / charon:.2f} times strongSwan's | RSA-2048 certificates and Curve25519, with one member |
"""


def place(commit: str, cpu: str) -> str:
    count, model = re.sub(r"[(](R|TM)[)]", "", cpu).split(" x ", 1)
    return f"commit {commit} on {count} cores ({model})"


def main() -> None:
    rows = table()
    places = [place(commit, cpu) for commit, cpu in sorted(origins)]
    readme = ROOT / "README.md"
    before, rest = readme.read_text().split(BEGIN)
    text = f"{rows}\nMeasured at {', and at '.join(places)}.\n"
    readme.write_text(before + BEGIN + text + rest[rest.index(END) :])
    print(text, end="")


if __name__ == "__main__":
    main()
