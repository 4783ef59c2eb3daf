"""Forwards frames between two interfaces after a delay, because not every kernel has netem.

Usage: delay.py MILLISECONDS INTERFACE INTERFACE
"""

import select
import socket
import sys
import time
from collections import deque

ETH_P_ALL = 3
SO_RCVBUFFORCE = 33
SOL_PACKET = 263
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23


def attach(interface: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    # This header preserves the checksum and segmentation offloads of a frame.
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    port.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 4 << 20)
    port.bind((interface, ETH_P_ALL))
    return port


delay = float(sys.argv[1]) / 1000
left, right = attach(sys.argv[2]), attach(sys.argv[3])
frames: deque[tuple[float, socket.socket, bytes]] = deque()
print("ready", flush=True)
while True:
    timeout = max(frames[0][0] - time.monotonic(), 0) if frames else None
    for source in select.select([left, right], [], [], timeout)[0]:
        frames.append((time.monotonic() + delay, right if source is left else left, source.recv(70_000)))
    while frames and frames[0][0] <= time.monotonic():
        _, destination, frame = frames.popleft()
        destination.send(frame)
