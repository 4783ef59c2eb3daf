"""An emulated arm64 machine with 16 KiB pages, which runs from memory and has no service manager."""

import subprocess
from pathlib import Path

from .failure import eventually, expect
from .guest import KEY, Guest
from .site import ROOT, shell

# The guests' files.
TREE = ROOT / "arm64"
BOOT_S = 180.0
MODULES = "virtio_net tun sch_ingress cls_bpf"
# KASLR forces page table isolation, with which QEMU flushes its TLB at each system call and the member falls behind.
KERNEL_ARGUMENTS = "console=ttyAMA0 quiet panic=-1 mitigations=off nokaslr kpti=0 cryptomgr.notests norandmaps"
# The kernel passes ADDRESS and ROUTER from its command line.
INIT = f"""#!/bin/bash -e
export PATH=/usr/sbin:/usr/bin
/usr/bin/busybox --install -s /usr/bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
depmod; modprobe -a {MODULES}
ip link set lo up; ip link set eth0 up
ip address add $ADDRESS/24 dev eth0; ip route add default via $ROUTER
exec dropbear -F -R -s
"""


def build_initramfs(debian: Path) -> None:
    """Packs the unpacked Debian in `root` and the unpacked packages in `holdfast`."""
    shell(f"""
      mkdir {TREE}; cd '{debian}/root'
      find usr/lib/modules -name 'modules.*' -o -name '*failover.ko*' \
        {" ".join(f"-o -name '{it}.ko*'" for it in MODULES.split())} | xargs cp --parents -t {TREE}
      cp -a --parents usr/bin usr/sbin usr/lib/*aarch64* {TREE}
      cd ../holdfast; cp -a --parents usr/*bin {TREE}
      cd {TREE}; ln -s usr/bin usr/sbin usr/lib .; find usr/lib/modules -name '*.xz' | xargs unxz
      mkdir -p proc sys dev tmp run/holdfast var/lib/holdfast etc/dropbear; ln -s ../run var/run
      echo root:x:0:0::/root:/bin/sh >etc/passwd; echo root:x:0: >etc/group; ln -sf bash bin/sh
      ssh-keygen -q -t ed25519 -N '' -f {KEY}
      install -D -m 600 {KEY}.pub root/.ssh/authorized_keys""")
    (TREE / "init").write_text(INIT)
    shell(f"cd {TREE}; chmod +x init; find . | cpio --quiet --create --format=newc >{TREE}.cpio")


class ArmGuest(Guest):
    def boot(self) -> None:
        tap = self.cable(self.network)
        shell(f"ip tuntap add {tap} mode tap vnet_hdr; ip link set {tap} master {self.network} up")
        (kernel,) = self.debian.glob("root/boot/vmlinuz-*")
        # Unlike a single gateway, a member needs a clock that keeps pace with those of the others.
        words = f"""
          qemu-system-aarch64 -nodefaults -display none -serial stdio -machine virt -cpu neoverse-n1 -smp 2 -m 2048
          -kernel root/boot/{kernel.name} -initrd {TREE}.cpio -netdev tap,id=lan,ifname={tap},script=no,downscript=no
          -device {self.nic},netdev=lan,mac={self.mac()},romfile= -no-reboot -append""".split()
        network = f"ADDRESS={self.address} ROUTER={self.router.ports[self.network]}"
        words.append(f"{KERNEL_ARGUMENTS} {network}")
        with open(self.disk / "console.log", "ab") as log:
            self.init = subprocess.Popen(words, cwd=self.debian, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        emulator = self.init
        eventually(lambda: emulator.poll() is not None or self.run("true"), BOOT_S)
        expect(emulator.poll() is None, f"the guest did not boot:\n{(self.disk / 'console.log').read_text()}")
