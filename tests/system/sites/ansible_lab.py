"""The machines on which the Ansible role is tested. The control node also serves a signed apt repository."""

import re
import shutil
import time

from generated import ADMIN, COMMON, MEMBER_PORTS, TARGET_PORTS, generate
from harness.container import Container
from harness.failure import eventually, expect
from harness.site import REPOSITORY, Site, say, shell

WAIT_S = 180
PLAY_TIMEOUT_S = 1200
# This PATH has the real ssh instead of the harness's.
ENVIRONMENT = (
    "PATH=/usr/bin:/bin ANSIBLE_ROLES_PATH=/root/roles ANSIBLE_PIPELINING=1 ANSIBLE_NOCOLOR=1 "
    "ANSIBLE_SSH_ARGS='-F /root/ssh_config' ANSIBLE_VAULT_PASSWORD_FILE=/root/vault-password"
)
SSH = "/usr/bin/ssh -n -F ssh_config"
SSH_CONFIG = """
IdentityFile /root/key
UserKnownHostsFile /root/known_hosts
StrictHostKeyChecking accept-new
LogLevel ERROR
ConnectTimeout 30
ControlMaster auto
ControlPath /run/ssh-%h
ControlPersist yes
"""
INVENTORY = f"""
[holdfast_members]
m[1:3]
[holdfast_targets]
web1
[all:vars]
ansible_user=root
ansible_python_interpreter=/usr/bin/python3
holdfast_cluster_dir=/root/lab
holdfast_repository=http://{ADMIN}:8000
holdfast_repository_key=/root/repository.gpg
holdfast_wait_s={WAIT_S}
"""
TARGET_TOML = """
[target]
name = "web1"
[cluster]
ca = "ca.pem"
certificate = "target-web1.pem"
key = "target-web1.key"
member = [
  { id = 1, address = "10.99.0.1:7001" },
  { id = 2, address = "10.99.0.2:7001" },
  { id = 3, address = "10.99.0.3:7001" },
]
[network]
interface = "eth1"
inside = "192.0.2.100"
service = ["198.51.100.100"]
protected = ["10.77.0.0/16"]
"""
PREPARE = r"""
holdfast target certificate web1 --dir lab/authority --cluster lab
install -D -m 600 -t lab/targets/web1 lab/authority/{ca.pem,target-web1.*}
sed '/hosts:/a\  serial: 1' site.yml >serial.yml
ssh-keygen -q -t ed25519 -N '' -f key
echo "$SRANDOM" >vault-password
mkdir repository
gpg --quiet --batch --passphrase '' --quick-generate-key 'Holdfast test' ed25519
gpg --export >repository.gpg
cd new; sha256sum -- *.deb >SHA256SUMS; gpg --armor --detach-sign SHA256SUMS
"""
# The repository has the layout that scripts/release writes.
PUBLISH = """
cd repository
codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
mkdir -p "pool/$codename" "dists/$codename/main/binary-amd64"
cp ../{directory}/*.deb "pool/$codename"
apt-ftparchive packages "pool/$codename" >"dists/$codename/main/binary-amd64/Packages"
apt-ftparchive -o "APT::FTPArchive::Release::Codename=$codename" release "dists/$codename" >Release
gpg --quiet --yes --output "dists/$codename/InRelease" --clearsign Release
"""
# Prints everything that a run without changes must leave as it is.
STATE = """
dpkg-query --show | md5sum
systemctl show --property=InvocationID holdfastd holdfast-target
find /etc /usr/local -type f -path '*holdfast*' -exec md5sum {} + | sort
find /run -ignore_readdir_race -name 'holdfast-ansible.*'
holdfast config log || true
"""
# systemd's messages that a unit is stopping, and that it has started.
RESTART_MESSAGES = "MESSAGE_ID=de5b426a63be47a7b6ac3eaac82e2f6f MESSAGE_ID=39f53479d3a045ac8e11786248231fbf"


class Lab:
    def __init__(self, site: Site) -> None:
        self.admin = generate(site)
        self.members = [Container(site, *it) for it in MEMBER_PORTS.items()]
        self.target = Container(site, "web1", TARGET_PORTS)
        self.hosts = [*self.members, self.target]
        # The texts that no run may print.
        self.secrets: list[str] = []
        # The answer of `use_tunnel` after the installation, and the revision of the role's change.
        self.flow, self.changed_revision = "", 0
        self.last_play_began = 0.0
        self.prepare_control_node(site)
        for host in self.hosts:
            # The hosts have no route to Debian's mirrors.
            shell(
                f"rm -f {host.disk}/etc/apt/sources.list {host.disk}/etc/apt/sources.list.d/*\n"
                f"install -D -m 600 {self.admin.file('key.pub')} {host.file('.ssh/authorized_keys')}"
            )
            self.admin.append("ssh_config", f"Host {host.name}\n  HostName {host.address}")
            host.has_offloads = False
            host.boot()
        eventually(lambda: [self.admin.run(f"{SSH} {it.name} true") for it in self.hosts])

    def prepare_control_node(self, site: Site) -> None:
        admin = self.admin
        shutil.copytree(REPOSITORY / "appliance/dist/ansible", admin.file("."), dirs_exist_ok=True)
        shell(f"install -D -t {admin.file('old')} {site.debian}/*.deb; cp -r {site.debian}/new {admin.file('.')}")
        admin.run(PREPARE)
        admin.file("lab/targets/web1/target.toml").write_text(TARGET_TOML)
        admin.file("inventory").write_text(INVENTORY)
        admin.file("ssh_config").write_text(SSH_CONFIG)
        keys = "lab/m1/road.psk lab/m?/*.key lab/targets/web1/*.key"
        self.secrets += admin.run(f"grep -hvE '^(-----|.{{0,15}}$)' {keys}").splitlines()
        admin.run(f"{ENVIRONMENT} ansible-vault encrypt lab/m1/road.psk lab/m1/member-1.key")
        admin.run(f"python3 -m http.server --bind {ADMIN} --directory repository 8000 >{admin.disk}/http.log 2>&1 &")
        eventually(lambda: admin.run(f": </dev/tcp/{ADMIN}/8000"))
        self.publish("old")

    def publish(self, directory: str) -> None:
        self.admin.run(PUBLISH.format(directory=directory))

    def play(self, name: str, arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        """Runs a playbook with the options that are most likely to reveal a secret, and returns its output."""
        say(f"    admin# ansible-playbook {arguments}")
        log = self.admin.disk / f"play-{name}.log"
        self.last_play_began = time.time()
        command = f"{ENVIRONMENT} ansible-playbook -i inventory --diff -vvv {arguments} >{log} 2>&1"
        self.admin.start(command).finish(codes, PLAY_TIMEOUT_S)
        output = log.read_text()
        expect(not any(it in output for it in self.secrets), f"{log.name} contains a secret")
        return output

    def play_without_effect(self, name: str, arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        before = [it.run(STATE) for it in self.hosts]
        output = self.play(name, arguments, codes)
        after = [it.run(STATE) for it in self.hosts]
        expect(after == before, f"the run changed the hosts from\n{before}\nto\n{after}")
        return output

    def expect_refusal(self, name: str, arguments: str, pattern: str) -> None:
        output = self.play_without_effect(name, arguments, codes=(2,))
        expect(re.search(pattern, output), f"the run failed without the message {pattern}")

    def expect_restarts(self, *names: str) -> None:
        """Checks that the last run restarted exactly these members, each after the previous one was ready."""
        since = f"--since @{self.last_play_began:.6f}"
        command = f"journalctl -q -o short-unix {since} UNIT=holdfastd.service {RESTART_MESSAGES}"
        events = [(float(line.split()[0]), it.name) for it in self.members for line in it.run(command).splitlines()]
        found = [name for _, name in sorted(events)]
        expect(found == [it for name in names for it in (name, name)], f"the stops and starts were those of {found}")

    def revision(self) -> int:
        return int(self.members[0].ask("config show")["revision"])

    def wait_until_healthy(self) -> None:
        eventually(lambda: [it.run("holdfast status") for it in self.members], WAIT_S)

    def use_tunnel(self) -> str:
        """Asks the target's SSH server for the client's address and port. All calls share one TCP connection."""
        return self.admin.run(f"{SSH} {COMMON} 'echo $(uname -n) $SSH_CLIENT'")

    def expect_same_flow(self) -> None:
        expect(self.use_tunnel() == self.flow, "the TCP connection through the tunnel was lost")

    def expect_confined(self) -> None:
        for member in self.members:
            member.expect_confined("holdfastd")
            member.expect_confined("holdfast-guardian")
        self.target.expect_confined("holdfast-target")
