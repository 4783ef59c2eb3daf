"""Runs a daemon with a file descriptor store, and starts it again whenever it ends, as systemd does.

Usage: supervise.py [--memory FILE] COMMAND...

With --memory, the store begins with that file as the memory that the daemon keeps across restarts.
SIGUSR1 restarts the daemon, and SIGUSR2 crashes it. The daemon ends with this process.
"""

import contextlib
import fcntl
import os
import signal
import socket
import sys

FIRST_PASSED = 3
MESSAGE_BYTES_MAX = 4096
POLL_S = 0.05
ADDRESS = f"supervise-{os.getpid()}"


def start(command: list[str], store: dict[str, int]) -> int:
    if child := os.fork():
        return child
    copies = [fcntl.fcntl(it, fcntl.F_DUPFD_CLOEXEC, FIRST_PASSED + len(store)) for it in store.values()]
    for number, copy in enumerate(copies, FIRST_PASSED):
        os.dup2(copy, number)
    os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(store)), LISTEN_FDNAMES=":".join(store))
    os.environ["NOTIFY_SOCKET"] = f"@{ADDRESS}"
    os.execvp("setpriv", ["setpriv", "--pdeathsig=KILL", *command])


def main() -> None:
    store: dict[str, int] = {}
    command = sys.argv[1:]
    if command[0] == "--memory":
        store["memory"] = os.open(command[1], os.O_RDWR)
        command = command[2:]
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind(f"\0{ADDRESS}")
    notifications.settimeout(POLL_S)
    daemon = start(command, store)
    signal.signal(signal.SIGUSR1, lambda *_: os.kill(daemon, signal.SIGTERM))
    signal.signal(signal.SIGUSR2, lambda *_: os.kill(daemon, signal.SIGKILL))
    while True:
        with contextlib.suppress(TimeoutError):
            message, files, _, _ = socket.recv_fds(notifications, MESSAGE_BYTES_MAX, 1)
            fields = dict(line.split("=", 1) for line in message.decode().splitlines())
            if "FDSTOREREMOVE" in fields:
                os.close(store.pop(fields["FDNAME"]))
            if "FDSTORE" in fields:
                os.set_inheritable(files[0], False)
                store[fields["FDNAME"]] = files[0]
        if os.waitpid(daemon, os.WNOHANG)[0]:
            daemon = start(command, store)


main()
