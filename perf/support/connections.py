"""Opens short HTTP connections at a fixed rate: connections.py ADDRESS PAGE RATE SECONDS

Every response must end with PAGE. Prints the number of connections that have succeeded, the number that have failed,
and the seconds that they took. Exits with 1 if none has succeeded.
"""

import random
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

# While one connection waits for a retransmission, the other threads keep to their schedule.
THREADS = 8
TIMEOUT_S = 5


def fetch(address: str, page: bytes) -> None:
    with socket.socket() as client:
        client.settimeout(TIMEOUT_S)
        client.connect((address, 80))
        client.sendall(b"GET / HTTP/1.0\r\n\r\n")
        response = b""
        while received := client.recv(4096):
            response += received
    if not response.endswith(page):
        raise OSError(f"wrong response {response!r}")


def main() -> int:
    address, page, rate, seconds = sys.argv[1], sys.argv[2].encode(), int(sys.argv[3]), int(sys.argv[4])
    total, start = rate * seconds, time.monotonic()

    def count_failures(first: int) -> int:
        failures = 0
        for number in range(first, total, THREADS):
            # The kernel may sample CPU time at its ticks, which would always or never meet evenly spaced connections.
            due = start + (number + random.random()) / rate
            time.sleep(max(0, due - time.monotonic()))
            try:
                fetch(address, page)
            except OSError as error:
                failures += 1
                print(f"connection {number}: {error}", file=sys.stderr)
            # Without a working balancer, every further connection would wait for its timeout.
            if time.monotonic() > start + 2 * seconds:
                return failures + len(range(number + THREADS, total, THREADS))
        return failures

    with ThreadPoolExecutor(THREADS) as pool:
        failed = sum(pool.map(count_failures, range(THREADS)))
    print(total - failed, failed, f"{time.monotonic() - start:.3f}")
    return int(failed == total)


if __name__ == "__main__":
    sys.exit(main())
