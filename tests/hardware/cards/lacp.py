"""The other end of a bundle of links: answers LACP (IEEE 802.1AX, 6.4.2.3) as a switch does, once a second.

usage: lacp.py DEVICE ...; says "in sync" each time that all links are, by what the other side tells."""
import select
import socket
import struct
import sys
import time

GROUP, SLOW_PROTOCOLS, LACP, VERSION = bytes.fromhex("0180c2000002"), 0x8809, 1, 1
SYSTEM, KEY, PRIORITY = bytes.fromhex("0268660000fe"), 17, 0x8000
ACTOR, PARTNER, COLLECTOR, INFORMATION_LEN, COLLECTOR_LEN = 1, 2, 3, 20, 16
# Active, fast, may be bundled, in sync, collects, distributes.
READY = 0b0011_1111
IN_SYNC = 0b0000_1000
EVERY_S = 1.0
FRAME_MAX = 2048

links = {}
for number, device in enumerate(sys.argv[1:], 1):
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(SLOW_PROTOCOLS))
    link.bind((device, SLOW_PROTOCOLS))
    links[link] = number
heard = dict.fromkeys(links, bytes(15))


def say(link):
    own = struct.pack("!H6sHHHB", PRIORITY, SYSTEM, KEY, PRIORITY, links[link], READY)
    information = [struct.pack("!BB15s3x", kind, INFORMATION_LEN, what) for kind, what in ((ACTOR, own), (PARTNER, heard[link]))]
    message = struct.pack("!BB", LACP, VERSION) + b"".join(information) + struct.pack("!BBH12x52x", COLLECTOR, COLLECTOR_LEN, 0)
    link.send(GROUP + SYSTEM + struct.pack("!H", SLOW_PROTOCOLS) + message)


was_in_sync, next_turn = False, 0.0
print("ready", flush=True)
while True:
    for link in select.select(list(links), [], [], EVERY_S / 4)[0]:
        frame, (_, _, kind, *_) = link.recvfrom(FRAME_MAX)
        if kind != socket.PACKET_OUTGOING and frame[14:15] == bytes([LACP]):
            heard[link] = frame[18:33]
    if time.monotonic() > next_turn:
        next_turn = time.monotonic() + EVERY_S
        for link in links:
            say(link)
    is_in_sync = all(other[14] & IN_SYNC for other in heard.values())
    if is_in_sync and not was_in_sync:
        print("in sync", flush=True)
    was_in_sync = is_in_sync
