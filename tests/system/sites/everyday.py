"""An operator's everyday jobs, done on a standby as the manual describes them."""

import csv
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from gateway import HTTP, PASSWORD, Gateway, is_open, wait_for_owner
from harness.clients import Client, eap_secret, fetch, start_web_server, traffic
from harness.container import Container
from harness.failure import eventually, expect
from harness.manual import Procedure

COMMANDS_MAX = 3
HTTPS = 443
ACME = "198.51.100.20"
ACME_CONF = """connections {{
  acme {{
    remote_addrs = vpn.example.org
    proposals = aes256-sha256-modp2048
    local {{
      auth = psk
      id = {address}
    }}
    remote {{
      auth = psk
      id = vpn.example.org
    }}
    children {{
      acme {{
        local_ts = 10.79.0.0/16
        remote_ts = 10.0.1.0/24
        esp_proposals = aes256gcm16-modp2048
      }}
    }}
  }}
}}
secrets {{
  ike-acme {{
    secret = "{key}"
  }}
}}"""


@contextmanager
def standby_of(lab: Gateway) -> Iterator[Container]:
    """Yields the standby. The jobs check their own results, so the site's slow check runs only at the end."""
    owner = wait_for_owner(*lab.machines)
    lab.manual.after_step = lambda: None
    yield next(it for it in lab.machines[:2] if it is not owner)

    lab.manual.after_step = lab.check_step
    expect(owner.ask("status")["role"] == "owner", "the jobs did not run on a standby")
    lab.check_step()


def job(lab: Gateway, page: str, heading: str, instead: dict[str, str] | None = None) -> Procedure:
    """Begins a procedure that needs no edited file and few commands, apart from a look at the result."""
    steps = lab.manual.follow(page, heading, instead)
    commands = [it for block in steps.section.blocks for it in re.findall(r"(?m)^holdfast (?!\w+ list)", block.commands)]
    expect(len(commands) <= COMMANDS_MAX, f"'{heading}' takes {len(commands)} commands")
    expect("toml" not in steps.section.files, f"'{heading}' needs an edited file")
    return steps


def wait_for_state(member: Container, state: str) -> None:
    def check() -> None:
        (row,) = [it for it in member.ask("connection list")["connections"] if it["name"] == "acme"]
        expect(row["state"] == state, f"the connection is not {state}: {row}")

    eventually(check)


def expect_locked_out(client: Client) -> None:
    eventually(lambda: expect("ESTABLISHED" not in client.machine.run("swanctl --list-sas"), "the tunnel stays up"))
    client.machine.run(f"swanctl --initiate --child {client.tunnel} --timeout 30", codes=(1,))


def partner_jobs(lab: Gateway) -> None:
    acme = lab.add_client("acme", ACME)
    acme.tunnel = "acme"
    acme.machine.run("ip address add 10.79.0.1/16 dev lo")
    lab.web.run("ip route add 10.79.0.0/16 via 10.0.1.100")

    with standby_of(lab) as vm:
        old, new = (vm.run(f"umask 077; head -c 30 /dev/urandom | base32 | tee {it}.psk").strip() for it in ("acme", "new"))
        acme.configure(ACME_CONF.format(address=ACME, key=old))
        job(lab, "peers.md", "Add a partner from a parameter sheet", {"203.0.113.9": ACME}).run(vm, "holdfast")
        acme.machine.run(fetch(lab.web_address, HTTP))
        sheet = job(lab, "peers.md", "Send your parameter sheet").run(vm, "holdfast connection show")
        expect("10.79.0.0/16" in sheet and "vpn.example.org" in sheet and old not in sheet, sheet)

        steps = job(lab, "peers.md", "Keep a tunnel down")
        steps.run(vm, "holdfast connection disable")
        wait_for_state(vm, "disabled")
        expect_locked_out(acme)
        steps.run(vm, "holdfast connection enable")
        wait_for_state(vm, "up")

        steps = job(lab, "operate.md", "Rotate a pre-shared key (PSK)", {"road": "acme"})
        steps.run(vm, "holdfast connection key road --psk-file")
        acme.configure(ACME_CONF.format(address=ACME, key=new))
        steps.run(vm, "holdfast connection key road --forget-previous")
        vm.run("holdfast connection set acme --initiator peer")
        acme.connect()

        # A mistyped network makes phase 2 fail, and the operator finds and undoes the change.
        job(lab, "operate.md", "Back up the cluster").run(vm, "holdfast backup")
        vm.run("holdfast connection set acme --remote-ts 10.97.0.0/16")
        acme.machine.run("swanctl --terminate --ike acme --force || true; swanctl --initiate --child acme", codes=(1,))
        refusals = lab.manual.follow("monitor.md", "Check the cluster's status").run_quoted(vm, "holdfast refusals")
        expect(all(it in refusals for it in ("2 (Child SA)", "acme", "10.79.0.0/16", "10.97.0.0/16")), refusals)
        revision = vm.ask("config log")[0]["revision"]
        steps = lab.manual.follow("configure.md", "Roll back a configuration change", {"8": str(revision)})
        steps.run_quoted(vm, "holdfast config revert 8")
        acme.connect()
        acme.machine.run(fetch(lab.web_address, HTTP))

        vm.run("holdfast connection remove acme")
        acme.machine.power_off()


def user_jobs(lab: Gateway) -> None:
    phone = lab.add_client("phone", "198.51.100.21")

    def log_in(name: str, password: str) -> None:
        profile = vm.file("alice.conf").read_text().replace("id = alice", f"id = {name}")
        phone.configure(profile + eap_secret(name, password))
        phone.connect()
        phone.machine.run(fetch(lab.web_address, HTTP))

    with standby_of(lab) as vm:
        vm.run(f"echo {PASSWORD} | holdfast user add alice --profile strongswan")
        shutil.copy(vm.file("alice-ca.pem"), phone.machine.file("/etc/swanctl/x509ca/alice-ca.pem"))
        log_in("alice", PASSWORD)
        online = lab.manual.follow("monitor.md", "Check the cluster's status").run_quoted(vm, "holdfast peer list")
        expect(re.search(r"alice .*198\.51\.100\.21", online) and "bob" in online, online)

        steps = job(lab, "users.md", "Suspend a user")
        steps.run(vm, "holdfast user disable")
        expect_locked_out(phone)
        steps.run_quoted(vm, "holdfast user enable alice")
        log_in("alice", PASSWORD)

        replaced = job(lab, "users.md", "Lost or stolen device").run(vm, "holdfast user passwd")
        expect_locked_out(phone)
        (password,) = re.findall(r"Password: (\S+)", replaced)

        steps = job(lab, "users.md", "Import users from a spreadsheet (CSV)")
        vm.file("users.csv").write_text(steps.file("csv"))
        steps.run(vm, "holdfast user import")
        log_in("erin", dict(csv.reader(vm.file("passwords.csv").read_text().splitlines()))["erin"])
        vm.run("holdfast peer list | grep erin; test -s profiles/frank.mobileconfig")

        # A device keeps its profile and its tunnel, and gets the group's rules.
        log_in("alice", password)
        start_web_server(lab.web, str(HTTPS))
        steps = job(lab, "access.md", "Groups")
        steps.run(vm, "holdfast connection copy")
        users = steps.run_quoted(vm, "holdfast user list")
        expect(users.count("contractors") == 2, f"the list lacks alice's group or her connection:\n{users}")
        eventually(lambda: expect(not is_open(phone.machine, lab.web_address, HTTP), "a contractor reaches port 80"))
        eventually(lambda: expect(is_open(phone.machine, lab.web_address, HTTPS), "a contractor cannot reach port 443"))
        vm.run("holdfast user groups alice --none")
        eventually(lambda: phone.machine.run(fetch(lab.web_address, HTTP)))
        phone.expect_same_tunnel()

        vm.run(f"echo {PASSWORD} | holdfast user add dora --group contractors --profile strongswan --strict")
        vm.run("grep contractors dora.conf; grep ::/0 dora.conf; holdfast user remove alice")
        phone.machine.power_off()


def service_job(lab: Gateway) -> None:
    start_web_server(lab.add_host("web2", "10.0.1.21", route="default"), str(HTTP))

    with standby_of(lab) as vm:
        steps = job(lab, "services.md", "Balance a web service")
        steps.run(vm, "holdfast service add")
        eventually(lambda: lab.laptop.run(f"{traffic(lab.laptop)} reach 10.200.0.1 {HTTP} web web2"))
