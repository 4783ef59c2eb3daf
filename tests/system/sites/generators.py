"""The load tests of perf/README.md with a real TRex and Pktgen. Start them with `./scripts/test generators`.

    generator -- lan -- peer ==ESP== m1, m2, m3 -- inside -- generator

The peer gateway is Holdfast too. The switches withhold ARP requests from the generator, as a NIC's filters do.
"""

import json
import os
import re
import shlex
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.failure import eventually, expect
from harness.manual import Manual, Procedure, parse
from harness.site import REPOSITORY, ROOT, Machine, Site, say, shell
from lab import COMMON, CONFIG, NEW, PORTS, TIMING

PAGE = "perf/README.md"
PEER, INNER = "198.51.100.7", "10.77.0.0/16"
VIRTUAL_MAC = "00:00:5e:00:01:33"
# The generator's ports 0 and 1, by their networks.
LINKS = {"lan": "eth1", "inside": "eth2"}
# The page's searches would take a quarter of an hour, and show no more.
SERVER = os.environ.get("HOLDFAST_TREX_OPTIONS", "--seconds 2 --steps 8") + " --server 127.0.0.1"
SEARCH_TIMEOUT_S = 1200
# A port also sends ARP and the packets that warm the gateways up.
OTHER_PACKETS_MAX = 5000
PKTGEN_PACKETS = 5000
TREX_SOCKET = "ss -Htln sport = 4501"

TREX_CONFIG = """
- version: 2
  port_limit: 2
  low_end: true
  limit_memory: 512
  interfaces: [eth1, eth2]
"""

PEER_CONNECTION = f"""
local_id = "load@lab"
remote_addresses = ["{COMMON}"]
start = "now"
"""


@dataclass
class LoadLab:
    manual: Manual
    generator: Machine
    owner: Machine
    peer: Machine

    def counter(self, network: str, name: str) -> int:
        return int(self.generator.run(f"cat /sys/class/net/{LINKS[network]}/statistics/{name}"))

    def counters(self) -> dict[tuple[str, str], int]:
        return {(it, name): self.counter(it, name) for it in LINKS for name in ("tx_packets", "rx_packets")}

    def load(self, steps: Procedure, beginning: str, more: str = "") -> str:
        return steps.start(self.generator, beginning, **{"--server HOST": f"{SERVER} {more}"}).finish(timeout_s=SEARCH_TIMEOUT_S)

    def results(self, file: str) -> Any:
        return json.loads(self.generator.file(file).read_text())

    def expect_counted(self, before: dict[tuple[str, str], int], sender: str, receiver: str, steps: list[Any]) -> None:
        """Compares the packets of a direction's steps with the counters of the kernel's interfaces."""
        for network, counter, key in (sender, "tx_packets", "packets_sent"), (receiver, "rx_packets", "packets_received"):
            counted, reported = self.counter(network, counter) - before[network, counter], sum(it[key] for it in steps)
            # The kernel also counts the packets that TRex's port then drops.
            dropped = sum(it["generator_errors"] for it in steps) if counter == "rx_packets" else 0
            say(f"    {key}: {reported} reported and {dropped} dropped by TRex, {counted} counted by {LINKS[network]}")
            expect(0 <= counted - reported <= dropped + OTHER_PACKETS_MAX, f"{key} differs from the interface's counter")


def lend(path: str, name: str) -> Path:
    """Makes a directory visible to the machines, which have their own /root and /usr/local."""
    shell(f"mkdir {ROOT / name}; mount --bind -o ro {shlex.quote(path)} {ROOT / name}")
    return ROOT / name


def lend_trex(directory: Path) -> None:
    """In a source tree, the server's program is a link that leaves its directory."""
    tree = os.path.commonpath([directory, (directory / "_t-rex-64").resolve()])
    (ROOT / "trex").symlink_to(lend(tree, "trex-tree") / directory.relative_to(tree))


def add_gateway(site: Site, name: str, host: int, inside: str) -> Machine:
    return site.add_machine(name, {"management": f"10.99.0.{host}", "outside": None, inside: None}, NEW)


def install_programs(generator: Machine) -> None:
    """Copies the scripts to the generator, where they may write files."""
    for directory in "perf/trex", "perf/pktgen", "scripts/lib":
        shutil.copytree(REPOSITORY / directory, generator.file(directory))
    shutil.copy(REPOSITORY / "perf/load", generator.file("perf"))
    generator.run(f"mkdir target; ln -s {ROOT}/trex-client target; ln -s {ROOT}/dpkg /var/lib")


def build(site: Site, manual: Manual) -> LoadLab:
    manual.sections += parse(PAGE, (REPOSITORY / PAGE).read_text())
    lend_trex(Path(os.environ["HOLDFAST_TREX"]))
    lend(str(Path(os.environ["HOLDFAST_PKTGEN"]).parent), "pktgen")
    lend(os.environ["HOLDFAST_TREX_CLIENT"], "trex-client")
    lend("/var/lib/dpkg", "dpkg")
    for network in "management", "outside", *LINKS:
        site.add_network(network)
    generator = site.add_machine("generator", {"management": "10.99.0.30", "lan": None, "inside": None}, NEW)
    install_programs(generator)
    for network in LINKS:
        hook = f"type filter hook egress device {generator.cable(network)} priority 0"
        shell(f"nft 'table netdev nic {{ chain {network} {{ {hook}; arp operation request drop; }}; }}'")

    members = [add_gateway(site, f"m{it}", it, "inside") for it in (1, 2, 3)]
    peer = add_gateway(site, "peer", 7, "lan")
    names = " ".join(f"--member {it.name}={it.ports['management']}" for it in members)
    generator.run(f"""
      holdfast cluster new lab {names} --common {COMMON}/24 --inside 192.0.2.100/24 --ports {PORTS} \\
        --target trex=192.0.2.11 --connection load={INNER}
      holdfast cluster new far --member peer=10.99.0.7 --common {PEER}/24 --inside 10.88.0.1/24 --ports {PORTS} \\
        --connection load={COMMON}/32 --psk-file load=lab/m1/load.psk""")
    generator.add_options("far/peer/holdfast.toml", f'{TIMING}\n\n[addresses]\ninside_gateway = "10.88.0.2"')
    generator.edit("far/peer/holdfast.toml", 'remote_id = "load@far"', PEER_CONNECTION)
    generator.edit("far/peer/holdfast.toml", 'local_ts = ["10.88.0.0/24"]', f'local_ts = ["{INNER}"]')
    for member in members:
        file = f"lab/{member.name}/holdfast.toml"
        generator.add_options(file, f"{TIMING}\n\n[addresses]\nvirtual_router_id = 51")
        # A target that seems dead must lose the requests.
        generator.edit(file, "fail_open = true", "fail_open = false")
    for cluster, machine in *(("lab", it) for it in members), ("far", peer):
        generator.run(f"scp -r {cluster}/{machine.name}/. {machine.name}:/etc/holdfast")
        machine.run("systemctl enable --now --no-block holdfastd")

    def make_owner() -> None:
        status = members[0].ask("status")
        expect(status["child_sas_ready"] == 1, f"the tunnel is not ready: {status['problems']}")
        if status["role"] != "owner":
            members[0].run("holdfast switchover --to 1")

    eventually(make_owner)
    return LoadLab(manual, generator, members[0], peer)


def start_trex(lab: LoadLab) -> None:
    """Starts the server's program itself, because the wrapper `t-rex-64` changes the real machine's kernel."""
    port_info = lab.manual.follow(PAGE, "TRex").file("yaml")
    lab.generator.file("/etc/trex_cfg.yaml").write_text(TREX_CONFIG + re.sub(r"(?m)^(?=.)", "  ", port_info))
    options = "-i --iom 0 --no-key --no-termio --no-watchdog --no-scapy-server"
    lab.generator.run(f"""
      cd {ROOT}/trex
      LD_LIBRARY_PATH=so/$(uname -m):so:. ./_t-rex-64 {options} </dev/null >{lab.generator.disk}/trex.log 2>&1 &
      echo $! >/run/trex.pid""")
    eventually(lambda: expect(lab.generator.run(TREX_SOCKET), "TRex has not started"))


def report(lab: LoadLab) -> None:
    before = lab.counters()
    lab.load(lab.manual.follow(PAGE, "TRex"), "./perf/load report", "--json report.json")
    text, results = lab.generator.file("report.md").read_text(), lab.results("report.json")
    say(f"The report:\n{text}")

    for direction, sender, receiver in ("requests", "lan", "inside"), ("answers", "inside", "lan"):
        rates, switchover = [it for it in results["rates"] if it["direction"] == direction], results["switchovers"][direction]
        sizes = [round(it["highest"]["received_gbit_per_s"] * 125 / it["highest"]["received_mpps"]) for it in rates]
        # The latency samples are among the smallest packets.
        expect(sizes[0] == 64 and 325 < sizes[1] <= 346 and sizes[2] == 1420, f"the packets count as {sizes} bytes")
        expect(switchover.get("loss_percent", 100) < 10, f"{direction} do not survive a switchover: {switchover}")
        lab.expect_counted(before, sender, receiver, [switchover, *(step for it in rates for step in it["steps"])])

    key = lab.owner.file("/etc/holdfast/load.psk").read_text().strip()
    private = re.search(rf"{re.escape(key)}|load@lab|\b\d+(\.\d+){{3}}\b(?![-.])|(\w\w:){{5}}", text + json.dumps(results))
    expect(not private, f"the report contains {private and private[0]}")
    expect(lab.owner.ask("status")["role"] == "owner", "the ownership has not returned")


def searches(lab: LoadLab) -> None:
    output = lab.load(lab.manual.follow(PAGE, "TRex"), "./perf/load trex")
    say(output)
    first = lab.results("answers.json")["steps"][0]
    # A veth pair claims 10 Gbit/s, which no generator reaches on it.
    expect(7 < first["asked_mpps"] < 8, f"the search does not start at the line rate: {first}")
    expect(first["sent_mpps"] < first["asked_mpps"] / 2, f"the rate was not measured: {first}")


def rate(lab: LoadLab) -> None:
    """Compares the rate of an overloaded TRex with an interface's counter, which is read while it sends."""
    script = "./perf/load trex --server 127.0.0.1 --send answers --seconds 6 --steps 1 --loss 100 --json rate.json"
    idle = lab.counter("inside", "tx_packets")
    job = lab.generator.start(script)
    job.wait_for("asked Mpps")
    eventually(lambda: expect(lab.counter("inside", "tx_packets") > idle + OTHER_PACKETS_MAX, job.output()))
    sample = f"echo $EPOCHREALTIME $(</sys/class/net/{LINKS['inside']}/statistics/tx_packets)"
    began, first, ended, last = map(float, lab.generator.run(f"{sample}; sleep 4; {sample}").split())
    output = job.finish()

    counted, reported = (last - first) / (ended - began), lab.results("rate.json")["highest"]["sent_mpps"] * 1e6
    say(f"    packets per second: {reported:.0f} reported, {counted:.0f} counted by {LINKS['inside']}")
    expect(0.75 < reported / counted < 1.25, "the reported rate is not the one that was sent")
    expect("limit: generator" in output, f"the generator is not named as the limit:\n{output}")


def pktgen(lab: LoadLab) -> None:
    generator, steps = lab.generator, lab.manual.follow(PAGE, "Pktgen")
    generator.run("[ ! -e /run/trex.pid ] || kill -KILL $(</run/trex.pid)")
    eventually(lambda: expect(not generator.run(TREX_SOCKET), "TRex has not ended"))
    lab.owner.edit(CONFIG, "fail_open = false", steps.quote("tunnel.fail_open = true").removeprefix("tunnel."))
    lab.owner.run("holdfast config reload")
    for file, mac in ("requests", lab.peer.mac(2)), ("answers", VIRTUAL_MAC):
        generator.run(f"sed -i -E 's/02:68:66(:..){{3}}/{mac}/g' perf/pktgen/{file}.pkt")

    # The lab has no NIC and may have fewer CPUs. Pktgen needs a terminal.
    devices = " ".join(f"--vdev net_af_packet{at},iface={it}" for at, it in enumerate(LINKS.values()))
    eal = f'--lcores "($2)@{min(os.sched_getaffinity(0))}" --no-huge -m 1024 --no-pci --no-shconf --no-telemetry {devices}'
    program = ROOT / "pktgen" / Path(os.environ["HOLDFAST_PKTGEN"]).name
    terminal = "python3 -c 'import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))'"
    generator.file("/usr/local/bin/pktgen").write_text(f'#!/bin/bash\nexec {terminal} {program} {eal} "${{@:3}}"\n')
    generator.file("/usr/local/bin/pktgen").chmod(0o755)

    def expect_arrivals(network: str, before: int) -> None:
        eventually(lambda: expect(lab.counter(network, "rx_packets") > before + PKTGEN_PACKETS, f"nothing arrives on {network}"))

    before = lab.counters()
    step = steps.start(generator, "pktgen")
    expect_arrivals("inside", before["inside", "rx_packets"])
    step.job.type("stop 0\r")
    answers_before = lab.counter("lan", "rx_packets")
    step.job.type(steps.quote("load perf/pktgen/answers.pkt") + "\r")
    expect_arrivals("lan", answers_before)
    step.job.type("quit\r")
    step.finish()


PARTS = [start_trex, report, searches, rate, pktgen]
NEEDS: dict[object, list[object]] = {it: [start_trex] for it in (report, searches, rate)}
