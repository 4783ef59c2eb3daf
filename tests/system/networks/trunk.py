"""A switch with one trunk port, for kernels without VLANs.

usage: trunk.py TRUNK MAC ID=DEVICE ...

Makes the interface TRUNK with the address MAC. What it sends with a tag of ID leaves through DEVICE without one, and the
other way round; anything else it sends is told on standard output. Now and then TRUNK hears frames of another VLAN, and
some without any."""
import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import time

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
EVERY_PROTOCOL = 3
TAGGED = b"\x81\x00"
STRANGE_ID = 300
STRANGE_EVERY_S = 0.2
FRAME_MAX = 65536

trunk_name, mac, *networks = sys.argv[1:]
trunk = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(trunk, TUNSETIFF, struct.pack("16sH", trunk_name.encode(), IFF_TAP | IFF_NO_PI))
subprocess.run(["ip", "link", "set", trunk_name, "address", mac, "up"], check=True)

access = {}
for network in networks:
    number, device = network.split("=")
    subprocess.run(["ip", "link", "set", device, "promisc", "on"], check=True)
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(EVERY_PROTOCOL))
    port.bind((device, 0))
    access[int(number)] = port
ids = {port.fileno(): number for number, port in access.items()}


def tagged(frame, number):
    return frame[:12] + TAGGED + struct.pack("!H", number) + frame[12:]


def from_trunk(frame):
    number = struct.unpack("!H", frame[14:16])[0] & 0x0FFF if frame[12:14] == TAGGED else None
    if number in access:
        access[number].send(frame[:12] + frame[16:])
    else:
        print(f"stray frame of {number}: {frame[:32].hex()}", flush=True)


waiting = select.poll()
for descriptor in [trunk, *ids]:
    waiting.register(descriptor, select.POLLIN)
print("ready", flush=True)
strange = b"\xff" * 6 + bytes.fromhex("026866ffffff") + b"\x08\x06" + bytes(46)
next_strange = 0.0
while True:
    for descriptor, _ in waiting.poll(STRANGE_EVERY_S * 1000):
        if descriptor == trunk:
            from_trunk(os.read(trunk, FRAME_MAX))
        else:
            number = ids[descriptor]
            os.write(trunk, tagged(access[number].recv(FRAME_MAX), number))
    if time.monotonic() > next_strange:
        next_strange = time.monotonic() + STRANGE_EVERY_S
        os.write(trunk, tagged(strange, STRANGE_ID))
        os.write(trunk, strange)
