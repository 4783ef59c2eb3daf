"""A virtual machine in QEMU, with Debian's kernel and NIC drivers. It gets its address by DHCP."""

import subprocess
from pathlib import Path

from .failure import eventually
from .site import ROOT, Machine, Site, shell

# The time that a boot or a command may take on an emulated CPU.
SLOW_S = 600.0
MEMORY_MB = 512
# An x86-64-v2 CPU with AES. With "max" and an instruction clock, Linux does not boot in QEMU 10.
MODERN_CPU = "Westmere"
KERNEL_ARGUMENTS = (
    "root=/dev/vda rw rootflags=noinit_itable console=ttyS0 net.ifnames=0 quiet fsck.mode=skip mitigations=off "
    "cryptomgr.notests no_timer_check norandmaps systemd.journald.forward_to_console=1"
)
KEY = ROOT / "guest-key"
# The `ssh` in the PATH of a machine is the stand-in from bin/.
SSH = (
    f"/usr/bin/ssh -F none -i {KEY} -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null "
    "-o LogLevel=error -o ConnectTimeout=30 -o KexAlgorithms=curve25519-sha256 "
    # Only a keepalive ends a session that a reboot has cut off.
    "-o ServerAliveInterval=10 -o ServerAliveCountMax=60"
)


def build_image(debian: Path) -> None:
    """Writes the disk that all guests start from. It has the package's file, but has not installed it."""
    shell(f"""
      mkdir {ROOT}/image; cd {ROOT}/image; mkdir upper work root
      mount -t overlay -o 'lowerdir={debian}/root,upperdir=upper,workdir=work' overlay root
      ssh-keygen -q -t ed25519 -N '' -f {KEY}
      install -D -m 600 {KEY}.pub root/root/.ssh/authorized_keys
      cp '{debian}'/holdfast_*.deb root/root
      printf '[Match]\\nName=eth0\\n[Network]\\nDHCP=ipv4\\n' >root/etc/systemd/network/eth0.network
      systemd-id128 new >root/etc/machine-id
      systemctl --quiet --root=root enable systemd-networkd
      systemctl --quiet --root=root mask timers.target getty.target
      rm -f '{debian}/disk.raw'; mke2fs -q -t ext4 -d root '{debian}/disk.raw' 4G
      umount root; rm -r upper""")


class Guest(Machine):
    """A machine whose commands arrive by SSH from its router, so each also tests the machine's own traffic."""

    def __init__(self, site: Site, name: str, router: Machine, network: str, address: str) -> None:
        assert site.debian, "this site needs --debian"
        self.debian, self.router, self.network, self.address = site.debian, router, network, address
        self.nic, self.cpu = "virtio-net-pci", MODERN_CPU
        super().__init__(name, len(site.machines) + 1, {network: None})
        site.machines.append(self)

    def create_disk(self) -> None:
        self.disk.mkdir(parents=True)

    def enter(self) -> list[str]:
        return [*self.router.enter(), "bash", "-c", f'exec {SSH} root@{self.address} "${{@@Q}}"', "ssh"]

    def run(self, script: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.start(script).finish(codes, SLOW_S)

    def boot(self) -> None:
        tap = self.cable(self.network)
        shell(f"ip tuntap add {tap} mode tap vnet_hdr; ip link set {tap} master {self.network} up")
        kernel = min(self.debian.glob("root/boot/vmlinuz-*cloud*"))
        # The guest's clock counts instructions, so that leases hold however slow the emulator is.
        words = f"""
          qemu-system-x86_64 -nodefaults -display none -serial stdio -icount shift=0 -cpu {self.cpu} -m {MEMORY_MB}
          -kernel root/boot/{kernel.name} -initrd root/boot/{kernel.name.replace("vmlinuz", "initrd.img")}
          -drive file=disk.raw,format=raw,if=virtio,snapshot=on -device virtio-rng-pci -device vmgenid
          -netdev tap,id=lan,ifname={tap},script=no,downscript=no
          -device {self.nic},netdev=lan,mac={self.mac()},romfile= -append""".split()
        with open(self.disk / "console.log", "ab") as log:
            self.init = subprocess.Popen(
                [*words, KERNEL_ARGUMENTS], cwd=self.debian, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.wait_for("true")

    def wait_for(self, condition: str) -> None:
        """Waits until the guest answers, and then until a command succeeds there."""
        eventually(lambda: self.run(f"until {condition}; do sleep 1; done"), SLOW_S)

    def reboot(self) -> None:
        self.run("touch /run/old; systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
        eventually(lambda: self.run("test ! -e /run/old"), SLOW_S)
