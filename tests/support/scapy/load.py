"""Tells as JSON what a capture file holds, a list for each frame, with checksums computed by scapy."""
import json
import sys

from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether
from scapy.utils import rdpcap


def told(frame):
    packet, udp = frame[IP], frame[IP][UDP]
    anew = IP(bytes(packet))
    del anew.chksum
    right = IP(bytes(anew)).chksum == packet.chksum and udp.chksum == 0
    whole = packet.len == len(frame) - len(Ether()) and udp.len == packet.len - 20
    return [packet.src, udp.sport, packet.dst, udp.dport, packet.len, right and whole]


json.dump([told(frame) for frame in rdpcap(sys.argv[1])], sys.stdout)
