"""Joins a host's cables to one wire, as a switch would, but knows no station of its own: a bridge of the kernel keeps
what is for those of its ports, and a bond gives all its links one.

usage: hub.py WIRE CABLE ..."""
import select
import socket
import subprocess
import sys

EVERY_PROTOCOL = 3
OWN_FRAME = socket.PACKET_OUTGOING

ports = {}
for device in sys.argv[1:]:
    subprocess.run(["ip", "link", "set", device, "promisc", "on", "up"], check=True)
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(EVERY_PROTOCOL))
    port.bind((device, 0))
    ports[port.fileno()] = port
wire, *cables = ports.values()
last = cables[0]
waiting = select.poll()
for descriptor in ports:
    waiting.register(descriptor, select.POLLIN)
print("ready", flush=True)
while True:
    for descriptor, _ in waiting.poll():
        port = ports[descriptor]
        try:
            frame, (_, _, kind, *_) = port.recvfrom(65536)
            if kind == OWN_FRAME:
                continue
            if port is wire:
                last.send(frame)
            else:
                last = port
                wire.send(frame)
        except OSError:
            # A cable that is pulled: what is on it is lost.
            continue
