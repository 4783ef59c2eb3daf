"""A strongSwan client, and the traffic that passes through its tunnel."""

import re
import shutil

from .failure import eventually, expect
from .site import HARNESS, ROOT, Machine

# ESP runs in user space, so that the kernel needs no IPsec. The mark keeps IKE out of the tunnel.
STRONGSWAN_CONF = """
charon-systemd {
  load = kernel-libipsec random nonce aes sha1 sha2 md5 mgf1 hmac kdf gcm curve25519 gmp openssl \
gcrypt pem pkcs1 pkcs8 x509 revocation constraints pubkey drbg kernel-netlink socket-default vici \
attr eap-identity eap-mschapv2
  plugins {
    kernel-netlink {
      fwmark = !0x42
    }
    socket-default {
      fwmark = 0x42
    }
    kernel-libipsec {
      allow_peer_ts = yes
    }
  }
  filelog {
    log {
      path = LOG
      time_format = %T
      flush_line = yes
    }
  }
}
swanctl {
  load = pem pkcs1 pkcs8 x509 pubkey openssl random sha1 sha2 hmac aes gmp
}
"""


def traffic(machine: Machine) -> str:
    """Installs traffic.py on a machine, and returns the command that runs it."""
    shutil.copy(HARNESS / "traffic.py", machine.file("traffic.py"))
    return "/usr/bin/python3 -IS traffic.py"


def fetch(address: str, port: int) -> str:
    """Returns a command that makes one request to a web server, at less cost than traffic.py."""
    return f"timeout 10 bash -ec 'exec 3<>/dev/tcp/{address}/{port}; echo GET / >&3; grep 200 <&3'"


def eap_secret(user: str, password: str) -> str:
    return f'secrets {{\n eap-{user} {{\n id = {user}\n secret = "{password}"\n }}\n}}'


def start_web_server(machine: Machine, ports: str) -> None:
    """Starts a web server now and at each boot."""
    log = ROOT / "machines" / machine.name / "web.log"
    command = f"{traffic(machine)} serve {machine.name} {ports} </dev/null >>{log} 2>&1 &\n"
    machine.at_boot += command
    machine.run(command)


class Client:
    """A machine with strongSwan and one tunnel, which has the same name as its Child SA."""

    def __init__(self, machine: Machine, tunnel: str, server: str) -> None:
        """`server` is the address that the client reaches through the tunnel."""
        self.machine, self.tunnel, self.server = machine, tunnel, server
        self.log = machine.disk / "charon.log"
        self.logins_expected = 0
        machine.run("mkdir -p /etc/swanctl/{conf.d,x509,x509ca,private}")
        conf = STRONGSWAN_CONF.replace("LOG", str(self.log))
        machine.file("/etc/strongswan.conf").write_text(conf)
        machine.run("charon-systemd </dev/null >/dev/null 2>&1 &")
        eventually(lambda: machine.run("swanctl --stats"))

    def configure(self, swanctl_conf: str) -> None:
        # The site decides when a client connects, so that no reconnection can hide a lost tunnel.
        lines = [it for it in swanctl_conf.splitlines() if "_action" not in it]
        self.machine.file("/etc/swanctl/swanctl.conf").write_text("\n".join(lines) + "\n")
        self.machine.run("swanctl --load-all")

    def logins(self) -> int:
        return self.log.read_text().count("generating IKE_SA_INIT request")

    def connect(self) -> None:
        """Forgets any previous tunnel, and negotiates a new one."""
        self.machine.run(f"swanctl --terminate --ike {self.tunnel} --force", codes=(0, 1))
        self.machine.run(f"swanctl --initiate --child {self.tunnel} --timeout 60")
        self.logins_expected = self.logins()

    def visit(self, script: str) -> None:
        """Logs in, runs a script, and logs out."""
        try:
            self.machine.run(f"swanctl --initiate --child {self.tunnel} --timeout 30\n{script}")
        finally:
            self.machine.run(f"swanctl --terminate --ike {self.tunnel} --force --timeout 10", codes=(0, 1))

    def expect_same_tunnel(self) -> None:
        """Checks that the client still has the SAs of its last login, or their rekeyed successors."""
        name = self.machine.name
        expect(self.logins() == self.logins_expected, f"{name} had to log in again")
        sas = self.machine.run("swanctl --list-sas")
        expect("ESTABLISHED" in sas and "INSTALLED" in sas, f"{name} has lost its tunnel:\n{sas}")

    def spis(self) -> tuple[list[str], list[str]]:
        """Returns the SPIs of the IKE SA and of the Child SA, after waiting for a rekey in progress."""

        def read() -> tuple[list[str], list[str]]:
            sas = self.machine.run("swanctl --list-sas")
            ike, child = re.findall(r"(\w{16})_[ir]", sas), re.findall(r" (?:in|out) +(\w{8})\b", sas)
            expect(len(ike) == len(child) == 2, f"{self.machine.name} does not have exactly one tunnel:\n{sas}")
            return ike, child

        return eventually(read)

    def reach(self, port: int, targets: list[str]) -> None:
        """Checks that every new connection is answered, by all of the targets and no other."""
        self.machine.run(f"{traffic(self.machine)} reach {self.server} {port} {' '.join(targets)}")


class Download:
    """One TCP connection that receives data until it is finished."""

    def __init__(self, machine: Machine, address: str, port: int, target: str) -> None:
        self.job = machine.start(f"{traffic(machine)} download {address} {port} {target}")
        self.questions = 0
        self.expect_progress()

    def received(self) -> int:
        self.questions += 1
        expect(self.job.is_running(), f"{self.job.what}\nhas ended:\n{self.job.output()[-500:]}")
        self.job.type(str(self.questions))
        return int(self.job.wait_for(rf"(?m)^{self.questions}: (\d+) bytes")[1])

    def expect_progress(self) -> None:
        before = self.received()
        eventually(lambda: expect(self.received() > before, f"{self.job.what}\nhas stalled"))

    def finish(self) -> str:
        """Lets the download end, and checks that every byte has arrived."""
        self.expect_progress()
        return self.job.finish().splitlines()[-1]
