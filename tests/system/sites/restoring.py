"""The parts of the site `vm` that concern a gateway's later years: its certificate's expiry, and a new server."""

from gateway import Gateway
from harness.failure import expect
from harness.site import shell

OPERATE = "operate.md"


def timer(lab: Gateway) -> None:
    """The timer's service renews a certificate in its last 90 days, and no other."""
    vm = lab.machines[0]
    # The timer elapses on the hour, and would then renew the certificate before this test does.
    vm.run("systemctl is-active holdfast-renew.timer; systemctl stop holdfast-renew.{timer,service}")
    vm.run("cp /etc/holdfast/gateway*.key .; sed '1,/END/d' /etc/holdfast/gateway.pem >issuer.pem")
    own, ca, key, short = (vm.file(it) for it in ("gateway.key", "issuer.pem", "gateway-ca.key", "short.pem"))
    shell(
        f"openssl req -new -x509 -config /dev/null -key {own} -CA {ca} -CAkey {key} -days 60 -subj /CN=vpn.example.org "
        f"-addext subjectAltName=DNS:vpn.example.org -addext extendedKeyUsage=serverAuth >{short}; cat {ca} >>{short}"
    )
    vm.run("holdfast credential replace gateway --certificate-file short.pem --key-file /etc/holdfast/gateway.key")
    for is_due in True, False:
        before = vm.run("holdfast config log")
        vm.run("systemctl start holdfast-renew.service")
        expect((vm.run("holdfast config log") != before) == is_due, vm.run("journalctl --unit holdfast-renew"))
    vm.run("systemctl start holdfast-renew.timer")
    lab.visitor.machine.run("swanctl --flush-certs")
    lab.visit(vm)


def reinstall(lab: Gateway) -> None:
    """A backup alone brings the gateway back, and the laptop's profile still works."""
    vm = lab.machines[0]
    lab.end_downloads()
    lab.manual.follow(OPERATE, "Back up the cluster").run(vm, "holdfast backup")
    vm.run("systemctl stop holdfastd holdfast-guardian holdfast-hooks; holdfast host remove-routes")
    vm.run("rm -r /etc/holdfast/* /var/lib/holdfast")
    lab.manual.follow(OPERATE, "Move a gateway to a new server").run(vm, "holdfast init")
    lab.wait_until_ok()
    lab.client.connect()
    lab.expect_service(vm.address)
    lab.start_downloads()
