"""What enters Holdfast's tunnels, in clear: a stateless profile for TRex.

    start -f perf/trex/holdfast.py -m 100kpps -t --size imix --peers 16

Even ports send *requests*, as hosts behind a peer's gateway do, to the service; odd ports send *answers*, as targets do,
to the peers' inner addresses. `--send` overrules that, `-p` chooses ports, `-t --help` tells everything else.
"""
import argparse

from trex.stl.api import (IP, UDP, Ether, STLFlowLatencyStats, STLFlowStats, STLPktBuilder, STLProfile, STLStream,
                          STLTXCont, STLVM, ip2int, int2ip)

# Octets of the IPv4 packet, and how many of twelve packets have them: as in ../README.md.
IMIX = {64: 7, 570: 4, 1420: 1}
FIRST_PORT = 1025
HEADERS = len(IP() / UDP())
# Latency is sampled beside the load: TRex looks at each of these packets in software.
SAMPLES_PER_S = 1000


class Tunnels:
    def get_streams(self, direction=0, tunables=(), **_):
        given = arguments().parse_args(tunables)
        sends_answers = given.send == "answers" or (given.send is None and direction % 2 == 1)
        sizes = IMIX if given.size == "imix" else {int(given.size): 1}
        packets = {size: packet(given, size, sends_answers) for size in sizes}
        counted = STLFlowStats(pg_id=given.stats) if given.stats else None
        streams = [STLStream(packet=packets[size], mode=STLTXCont(pps=share), flow_stats=counted)
                   for size, share in sizes.items()]
        if given.stats:
            sampled = STLFlowLatencyStats(pg_id=given.stats + 1)
            streams.append(STLStream(packet=packets[min(sizes)], mode=STLTXCont(pps=given.samples), flow_stats=sampled))
        return streams


def size_or_imix(text: str) -> str:
    if text != "imix" and not (text.isdecimal() and int(text) >= HEADERS):
        raise argparse.ArgumentTypeError(f"{text} is neither imix nor a number of at least {HEADERS} bytes")
    return text


def arguments():
    parser = argparse.ArgumentParser(prog="holdfast.py", formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--send", choices=["requests", "answers"], help="the traffic to send; if omitted, even ports send requests and odd ports answers")
    parser.add_argument("--service", default="198.51.100.100", help="the address of the service inside the tunnels")
    parser.add_argument("--service-port", type=int, default=9, help="the UDP port of the service")
    parser.add_argument("--inner", default="10.77.0.10", help="the first of the peers' inner addresses")
    parser.add_argument("--peers", type=int, default=1, help="the number of consecutive inner addresses")
    parser.add_argument("--flows", type=int, default=1024, help="the number of flows, spread over the inner addresses")
    parser.add_argument("--size", type=size_or_imix, default="64", help="the size of the IPv4 packet in bytes, or imix")
    parser.add_argument("--mac", help="the next hop's MAC address; if omitted, the one that the port resolved")
    parser.add_argument("--stats", type=int, default=0, help="the packet group ID for flow statistics; latency uses the next ID")
    parser.add_argument("--samples", type=float, default=SAMPLES_PER_S, help="the latency samples per second, with --stats")
    return parser


def packet(given, size, is_answer):
    """One packet of `size` octets, and how the next flow's differs from it."""
    peer, service = ("dst", "src") if is_answer else ("src", "dst")
    # Without a UDP checksum, as IPv4 allows: then no port needs to compute one for each flow.
    udp = UDP(chksum=0, **{peer[0] + "port": FIRST_PORT, service[0] + "port": given.service_port})
    frame = Ether(dst=given.mac) if given.mac else Ether()
    frame /= IP(**{peer: given.inner, service: given.service}) / udp / (b"\0" * (size - HEADERS))
    last = int2ip(ip2int(given.inner) + given.peers - 1)
    flows = STLVM()
    flows.tuple_var(name="peer", ip_min=given.inner, ip_max=last, port_min=FIRST_PORT, port_max=65535,
                    limit_flows=given.flows)
    flows.write(fv_name="peer.ip", pkt_offset="IP." + peer)
    flows.write(fv_name="peer.port", pkt_offset="UDP." + peer[0] + "port")
    flows.fix_chksum()
    return STLPktBuilder(pkt=frame, vm=flows)


def register():
    return Tunnels()
