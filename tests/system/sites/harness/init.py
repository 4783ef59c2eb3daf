"""Process 1 of a machine: mounts its private directories, runs its commands, and plays systemd.

Usage: init.py MACHINE_DIRECTORY UNIT_DIRECTORY

A request arrives on the socket `control` as a JSON list of words, with the caller's three standard
file descriptors. The response is the exit code. The units are the packages' own files, with their users,
capabilities and file openers. They run without their sandbox, and without `Requires=`, because
`holdfast host prepare` would change the real machine.
"""

import contextlib
import fnmatch
import json
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

MACHINE, UNIT_FILES = Path(sys.argv[1]), Path(sys.argv[2])
PRIVATE = ["etc", "root", "usr/local", "var/lib", "var/tmp"]
ENABLED = Path("/etc/systemd/enabled")
REQUEST_BYTES_MAX = 1 << 16
ENVIRONMENT = {
    "PATH": f"/usr/local/bin:{MACHINE.parent.parent}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
}
INACTIVE = 3


class Unit:
    """A service, with the subset of systemd's behaviour that Holdfast's unit files use."""

    def __init__(self, name: str, file: Path) -> None:
        self.name = name
        self.lines = [line.split("=", 1) for line in file.read_text().splitlines() if "=" in line]
        self.process: subprocess.Popen[bytes] | None = None
        self.supervisor: threading.Thread | None = None
        self.stopping = threading.Event()
        # Set when the start has succeeded or failed. `active` says which.
        self.decided = threading.Event()
        self.active = False
        self.lock = threading.Lock()
        self.user = "root"

    def values(self, key: str) -> list[str]:
        return [value for name, value in self.lines if name == key]

    def spawn(self, line: str, stdin: int | None = None, /, **variables: str) -> subprocess.Popen[bytes]:
        environment = ENVIRONMENT | variables | {"USER": self.user}
        environment |= dict(it.split("=", 1) for it in self.values("Environment"))
        for file in (Path(it.lstrip("-")) for it in self.values("EnvironmentFile")):
            lines = file.read_text().splitlines() if file.exists() else []
            environment |= dict(it.split("=", 1) for it in lines if "=" in it and not it.startswith("#"))
        if self.user != "root" and not line.lstrip("-").startswith("+"):
            # CAP_SYS_NICE stands for LimitRTPRIO, which a container may be unable to apply.
            has_real_time = self.name == "holdfastd" and bool(self.values("LimitRTPRIO"))
            names = self.values("CapabilityBoundingSet")[0].split() + ["CAP_SYS_NICE"] * has_real_time
            caps = "-all" + "".join(f",+{it.removeprefix('CAP_').lower()}" for it in names)
            identity = f"--reuid={self.user} --regid={self.user} --clear-groups --no-new-privs"
            line = f"setpriv {identity} --inh-caps={caps} --ambient-caps={caps} {line}"
        line = line.lstrip("-+").replace("/usr/bin/holdfast", "/usr/local/bin/holdfast")
        for name, value in environment.items():
            line = line.replace(f"${{{name}}}", value)
        with open(MACHINE / f"{self.name}.log", "ab") as log:
            words = shlex.split(line)
            return subprocess.Popen(words, env=environment, cwd="/", stdin=stdin, stdout=log, stderr=log, umask=0o077)

    def run_all(self, key: str) -> int:
        return max((self.spawn(line).wait() for line in self.values(key)), default=0)

    def run_once(self) -> int:
        # A release without a file opener has units that run as root.
        words = ["holdfast", "host", "open-files", "--help"]
        probe = subprocess.run(words, env=ENVIRONMENT, capture_output=True, check=False)
        self.user = self.values("User")[0] if self.values("User") and probe.returncode == 0 else "root"
        runtime = [Path("/run", it) for it in self.values("RuntimeDirectory")]
        for directory in runtime + [Path("/var/lib", it) for it in self.values("StateDirectory")]:
            directory.mkdir(exist_ok=True)
            if directory.owner() != self.user:
                subprocess.run(["chown", "-R", f"{self.user}:", directory], check=True)
        self.run_all("ExecStartPre")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(f"\0{self.name}")
            notifications.settimeout(0.05)
            with self.lock:
                if self.stopping.is_set():
                    return 0
                process = self.spawn(self.values("ExecStart")[0], NOTIFY_SOCKET=f"@{self.name}")
                self.process = process
            self.active = self.values("Type") != ["notify"]
            while process.poll() is None:
                if self.active:
                    self.decided.set()
                with contextlib.suppress(TimeoutError):
                    self.active |= b"READY=1" in notifications.recv(REQUEST_BYTES_MAX)
        self.active = False
        self.decided.set()
        self.run_all("ExecStopPost")
        for directory in runtime:
            shutil.rmtree(directory, ignore_errors=True)
        return process.returncode

    def supervise(self) -> None:
        while str(self.run_once()) not in self.values("RestartPreventExitStatus"):
            if self.stopping.wait(float(self.values("RestartSec")[0])):
                break
            self.decided.clear()
        self.decided.set()

    def start(self, block: bool = True) -> int:
        if not all(Path(it).exists() for it in self.values("ConditionPathExists")):
            return 0
        # An earlier release's package has neither this program nor its unit.
        if self.name == "holdfast-web" and not shutil.which(self.name, path="/usr/local/bin"):
            return 0
        for wanted in " ".join(self.values("Wants")).split():
            if wanted.removesuffix(".service") in UNITS:
                UNITS[wanted.removesuffix(".service")].start(block=False)
        with self.lock:
            if not (self.supervisor and self.supervisor.is_alive()):
                self.stopping.clear()
                self.decided.clear()
                self.supervisor = threading.Thread(target=self.supervise)
                self.supervisor.start()
        return int(block and self.decided.wait() and not self.active)

    def kill(self, number: signal.Signals) -> int:
        if self.process:
            self.process.send_signal(number)
        return 0

    def stop(self) -> int:
        with self.lock:
            self.stopping.set()
            self.kill(signal.SIGTERM)
        if self.supervisor:
            self.supervisor.join()
        return 0

    def control(self, verb: str, options: list[str]) -> int:
        block, now = "--no-block" not in options, "--now" in options
        match verb:
            case "start":
                return self.start(block)
            case "stop":
                return self.stop()
            case "restart":
                return self.stop() or self.start(block)
            case "try-restart":
                return self.control("restart", options) if self.active else 0
            case "reload":
                return self.run_all("ExecReload")
            case "is-active":
                return 0 if self.active else INACTIVE
            case "enable":
                (ENABLED / self.name).touch()
                return self.start(block) if now else 0
            case "disable":
                (ENABLED / self.name).unlink(missing_ok=True)
                return self.stop() if now else 0
            case "kill":
                named = [it.split("=")[1] for it in options if it.startswith("--signal=")]
                return self.kill(signal.Signals["SIG" + (named or ["TERM"])[0]])
        raise LookupError(f"the verb {verb} is not emulated")


def systemctl(arguments: list[str], output: int) -> int:
    options = [it for it in arguments if it.startswith("-")]
    verb, *patterns = [it.removesuffix(".service") for it in arguments if it not in options]
    if verb == "default":
        return max((UNITS[it.name].start(block=False) for it in ENABLED.iterdir()), default=0)
    if verb == "show" and "--property=MainPID" in options:
        process = UNITS[patterns[0]].process
        os.write(output, f"{process.pid if process else 0}\n".encode())
        return 0
    names = [name for it in patterns for name in fnmatch.filter(UNITS, it) or [it]]
    return max(UNITS[name].control(verb, options) for name in names)


def listen(file: Path) -> None:
    """Starts a socket unit, which runs its service for each connection."""
    unit, service = Unit(file.stem, file), Unit(file.stem, file.with_name(f"{file.stem}@.service"))
    path = unit.values("ListenSequentialPacket")[0]
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(path)
    listener.listen()
    shutil.chown(path, unit.values("SocketUser")[0], unit.values("SocketGroup")[0])
    Path(path).chmod(int(unit.values("SocketMode")[0], 8))

    def accept() -> None:
        while True:
            with listener.accept()[0] as connection:
                service.spawn(service.values("ExecStart")[0], connection.fileno())

    threading.Thread(target=accept).start()


def execute(words: list[str], files: list[int], caller: socket.socket) -> int:
    """Runs a command until it ends or its caller hangs up."""
    process = subprocess.Popen(
        words,
        stdin=files[0],
        stdout=files[1],
        stderr=files[2],
        env=ENVIRONMENT,
        cwd="/root",
        start_new_session=True,
    )
    ended = os.pidfd_open(process.pid)
    if ended not in select.select([ended, caller], [], [])[0]:
        os.killpg(process.pid, signal.SIGKILL)
    os.close(ended)
    return process.wait()


def answer(caller: socket.socket) -> None:
    with caller:
        request, files, _, _ = socket.recv_fds(caller, REQUEST_BYTES_MAX, 3)
        words = json.loads(request)
        try:
            is_ours = words[0] == "systemctl"
            code = systemctl(words[1:], files[1]) if is_ours else execute(words, files, caller)
        except (LookupError, OSError, ValueError) as error:
            os.write(files[2], f"{shlex.join(words)}: {error!r}\n".encode())
            code = 1
        for file in files:
            os.close(file)
        with contextlib.suppress(BrokenPipeError):
            caller.send(str(code).encode())


def main() -> None:
    socket.sethostname(MACHINE.name)
    mounts = ["mount -t sysfs sysfs /sys", "mount -t tmpfs tmpfs /run", "mkdir /run/lock"]
    for directory in PRIVATE:
        (MACHINE / directory).mkdir(parents=True, exist_ok=True)
        mounts.append(f"mount --no-mtab --bind {MACHINE / directory} /{directory}")
    subprocess.run(["sh", "-ec", "\n".join(mounts)], check=True, env=ENVIRONMENT)
    ENABLED.mkdir(parents=True, exist_ok=True)
    Path("/run/systemd/system").mkdir(parents=True)
    for file in UNIT_FILES.glob("systemd/*-files.socket"):
        listen(file)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(str(MACHINE / "control"))
    listener.listen()
    print(f"booted at {time.strftime('%T')}", flush=True)
    while True:
        threading.Thread(target=answer, args=(listener.accept()[0],)).start()


# Debian names a package's further units PACKAGE.UNIT.service.
UNITS = {file.name.split(".")[-2]: Unit(file.name.split(".")[-2], file) for file in UNIT_FILES.glob("*.service")}
main()
