"""Pings OTHER from OWN through DEVICE, in frames whose tag gives a priority and names no VLAN.

usage: tagged_ping.py DEVICE OWN OTHER; exits with 0 once an answer came."""
import socket
import sys

from scapy.all import ICMP, IP, Dot1Q, Ether, conf, getmacbyip, sendp

TRIES = 10
IDENTIFIER = 4711
ECHO_REPLY = 0

device, own, other = sys.argv[1:]
conf.iface = device
station = getmacbyip(other) or sys.exit(f"nobody has {other}")
answers = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
answers.settimeout(1)
question = Ether(dst=station) / Dot1Q(prio=5, vlan=0) / IP(src=own, dst=other) / ICMP(id=IDENTIFIER)
for _ in range(TRIES):
    sendp(question, iface=device, verbose=False)
    try:
        answer = IP(answers.recv(1500))
    except TimeoutError:
        continue
    if answer.src == other and answer[ICMP].type == ECHO_REPLY and answer[ICMP].id == IDENTIFIER:
        sys.exit()
sys.exit(f"{other} did not answer")
