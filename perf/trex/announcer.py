"""Keeps TRex's ports in their neighbours' ARP caches.

With a NIC's filters, TRex answers ARP only in service mode, which is too slow for a load test. The replies are sent by
this script's clock, because a stream would slow down with an overloaded TRex.
"""

import itertools
import threading
from typing import Any, Self

import lbr_trex_client  # noqa: F401 - It makes the package `trex` known.
from trex.stl.api import ARP, Ether, STLClient, STLError

# Holdfast marks a target as down after 1.6 s without ARP.
INTERVAL_S = 0.5
# Linux trusts a neighbour for at least 15 s.
INTERVALS_PER_UNICAST = 10
BROADCAST = "ff:ff:ff:ff:ff:ff"
FRAME_BYTES_MIN = 60


def layers_of(client: Any, port: int) -> Any:
    """Returns the current MAC and IPv4 addresses of a port and of its next hop."""
    client.get_port_attr(port)
    return client.ports[port].get_layer_cfg()


def send_reply(client: Any, port: int, is_broadcast: bool) -> None:
    layers = layers_of(client, port)
    ether, ipv4 = layers["ether"], layers["ipv4"]
    if ipv4["state"] == "none" or (ipv4["state"] != "resolved" and not is_broadcast):
        return
    mac, address = (BROADCAST, ipv4["src"]) if is_broadcast else (ether["dst"], ipv4["dst"])
    reply = Ether(src=ether["src"], dst=mac) / ARP(op="is-at", hwsrc=ether["src"], psrc=ipv4["src"], hwdst=mac, pdst=address)
    client.push_packets(reply / bytes(FRAME_BYTES_MIN - len(reply)), ports=[port])


class Announcer:
    """Announces the two ports from a thread of its own, while it is entered."""

    def __init__(self, server: str, peers_port: int, targets_port: int) -> None:
        self.server, self.peers_port, self.targets_port = server, peers_port, targets_port
        # TRex refuses packets for a port while its addresses are being changed.
        self.pause = threading.Lock()
        self.is_over = threading.Event()
        self.failure: Exception | None = None
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.thread.join()

    def check(self) -> None:
        """Fails if the announcements have stopped, because any loss may be due to that."""
        if self.failure:
            raise self.failure

    def run(self) -> None:
        # Two threads cannot share a client.
        client = STLClient(server=self.server)
        try:
            client.connect()
            for interval in itertools.count():
                with self.pause:
                    self.announce(client, interval)
                if self.is_over.wait(INTERVAL_S):
                    break
            client.disconnect(stop_traffic=False, release_ports=False)
        except STLError as error:
            self.failure = error

    def announce(self, client: Any, interval: int) -> None:
        # A gratuitous reply reaches whichever member is the owner.
        send_reply(client, self.targets_port, is_broadcast=True)
        # Linux, as a peer gateway or a router, takes only a unicast reply as proof that a neighbour is alive.
        if interval % INTERVALS_PER_UNICAST == 0:
            send_reply(client, self.peers_port, is_broadcast=False)
            send_reply(client, self.targets_port, is_broadcast=False)
