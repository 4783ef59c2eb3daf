"""The site of the recipe for Active Directory in docs/users.md. Start it with `./scripts/test directory`.

    laptop -- internet -- router --+-- vm1, vm2, vm3: a cluster from `holdfast init`
                                   +-- radius: FreeRADIUS and winbind
                                   +-- dc: Samba as the domain controller
                                   +-- web
"""

import shutil
from dataclasses import dataclass

from gateway import HTTP, LAPTOP, is_open
from harness.clients import Client, Download, start_web_server
from harness.failure import eventually, expect
from harness.manual import Manual, Procedure
from harness.site import REPOSITORY, Machine, Site, shell
from lab import CONFIG
from office import DOMAIN, RESOLVER, add_host, add_router, start_cluster, wait_for_owner

PAGE, RECIPE = "users.md", "Active Directory"
WEB, RADIUS, CONTROLLER = "10.0.1.20", "10.0.1.30", RESOLVER
PASSWORD, SECRET = "Of-no-value-1", "a-secret-of-no-value"
HTTPS, LDAP = 443, 389
EXAMPLES = "/usr/share/doc/holdfast/examples/active-directory"

# Machines share these directories with the real one.
PRIVATE_DIRECTORIES = """
for it in /var/log /var/cache /tmp; do mount -t tmpfs tmpfs $it; done
mkdir -p /etc/samba /var/{log,cache}/samba /var/lib/samba/private /run/samba"""
# The work of Debian's packages, whose programs are already in /usr.
INSTALL = """
install -d -o freerad -g freerad /etc/freeradius/3.0 /var/log/freeradius /run/freeradius
install -d -m 750 -g winbindd_priv /var/lib/samba/winbindd_privileged"""
# The machines emulate systemd only for Holdfast's units.
INSTEAD_OF_SYSTEMD = {"systemctl restart winbind freeradius": "winbindd; freeradius"}


@dataclass
class Office:
    members: list[Machine]
    controller: Machine
    client: Client
    profile: str
    recipe: Procedure

    def owner(self) -> Machine:
        return wait_for_owner(self.members)

    def become(self, user: str, password: str = PASSWORD) -> None:
        quoted = user.replace("\\", "\\\\")
        profile = self.profile.replace("eap_id = ann", f'eap_id = "{quoted}"')
        expect(profile != self.profile, f"the profile has no eap_id:\n{profile}")
        self.client.configure(f'{profile}secrets {{\n eap {{\n secret = "{password}"\n }}\n}}')

    def expect_login(self, user: str, connection: str) -> None:
        self.become(user)
        self.client.connect()

        self.owner().run(f"holdfast sa list --connection {connection} | grep {LAPTOP}")
        laptop = self.client.machine
        eventually(lambda: expect(is_open(laptop, WEB, HTTPS), f"{user} cannot reach the server"))
        expect(is_open(laptop, WEB, HTTP) == (connection == "staff"), f"{user} lacks the rules of {connection}")

    def expect_refusal(self, user: str, password: str = PASSWORD) -> None:
        self.become(user, password)
        self.client.machine.run("swanctl --terminate --ike staff --force", codes=(0, 1))

        log = self.client.machine.run("swanctl --initiate --child staff --timeout 30", codes=(1,))
        expect("EAP/FAIL" in log or "AUTH_FAILED" in log, f"{user} was not refused:\n{log}")


def start_controller(site: Site) -> Machine:
    controller = add_host(site, "dc", CONTROLLER)
    controller.run(PRIVATE_DIRECTORIES)
    controller.run(
        f"samba-tool domain provision --realm {DOMAIN} --domain OFFICE --adminpass {PASSWORD} "
        "--option 'ntlm auth = mschapv2-and-ntlmv2-only' --option 'dns forwarder = 127.0.0.2'"
    )
    controller.run(f"""
      for it in ann bob carol; do samba-tool user add $it {PASSWORD}; done
      for it in vpn-staff VPN-Contractors vpn-unknown Sales; do samba-tool group add $it; done
      samba-tool group addmembers vpn-staff Sales
      samba-tool group addmembers Sales ann
      samba-tool group addmembers VPN-Contractors bob
      samba --foreground --debug-stdout </dev/null >{controller.disk}/samba.log 2>&1 &""")
    eventually(lambda: controller.run(f"net rpc info --server dc --user Administrator%{PASSWORD}"))
    eventually(lambda: expect(is_open(controller, CONTROLLER, LDAP), "the domain controller serves no LDAP"))
    return controller


def start_radius_server(site: Site, recipe: Procedure) -> None:
    server = add_host(site, "radius", RADIUS)
    server.run(PRIVATE_DIRECTORIES + INSTALL)
    (server.disk / "radius.log").touch()
    server.run(f"chown freerad {server.disk}/radius.log; ln -s {server.disk}/radius.log /var/log/freeradius")

    examples = recipe.quote(EXAMPLES).replace("/usr/share/doc/holdfast", f"{REPOSITORY}/appliance/dist/package")
    shell(f"cp '{examples}'/* {server.file('.')}")
    server.edit("radiusd.conf", "REPLACE-THIS-SECRET", SECRET)

    step = recipe.start(server, "install")
    step.job.type(PASSWORD)
    step.finish()
    eventually(lambda: server.run(recipe.quote("wbinfo --ping-dc")))


def build(site: Site, manual: Manual) -> Office:
    add_router(site)
    start_web_server(add_host(site, "web", WEB), f"{HTTP} {HTTPS}")

    controller = start_controller(site)
    recipe = manual.follow(PAGE, RECIPE, INSTEAD_OF_SYSTEMD)
    start_radius_server(site, recipe)

    members = start_cluster(site)
    first, steps = members[0], manual.follow(PAGE, "Set up a RADIUS server")
    first.run(f"umask 077; echo {SECRET} >/etc/holdfast/directory.secret")
    first.append(CONFIG, steps.file("toml"))
    steps.run(first, "holdfast config reload")
    recipe.run(first, "holdfast connection")

    client = Client(add_host(site, "laptop", LAPTOP), "staff", WEB)
    first.run("holdfast client profile staff --for strongswan --user ann --output staff.conf")
    shutil.copy(first.file("staff-ca.pem"), client.machine.file("/etc/swanctl/x509ca"))
    return Office(members, controller, client, first.file("staff.conf").read_text(), recipe)


def logins(office: Office) -> None:
    """The directory's groups select the connection. Ann is in hers only through a nested group."""
    office.expect_login("ann", "staff")
    office.expect_login("OFFICE\\bob", "external")
    office.expect_refusal("ann", "wrong")
    office.expect_refusal("INVENTED\\ann")

    # Carol must not get the connection `people`, which has no groups.
    office.expect_refusal("carol")
    office.controller.run("samba-tool group addmembers vpn-unknown carol")
    office.expect_refusal("carol")


def changed_group(office: Office) -> None:
    """No cache delays a change, in either direction."""
    office.expect_login("bob", "external")
    office.controller.run("samba-tool group removemembers VPN-Contractors bob; samba-tool group addmembers Sales bob")
    office.expect_login("bob", "staff")
    office.controller.run("samba-tool group removemembers Sales bob")
    office.expect_refusal("bob")
    office.controller.run("samba-tool group addmembers VPN-Contractors bob")


def disabled_account(office: Office) -> None:
    office.expect_login("ann", "staff")
    office.controller.run("samba-tool user disable ann")
    office.recipe.run_quoted(office.owner(), "holdfast sa close --peer ann")
    eventually(lambda: expect(not is_open(office.client.machine, WEB, HTTPS), "ann still reaches the server"))
    office.expect_refusal("ann")

    office.controller.run("samba-tool user enable ann")
    office.expect_login("ann", "staff")


def failover(office: Office) -> None:
    """A session keeps its group's rules, and the next owner asks the directory too."""
    office.expect_login("bob", "external")
    download = Download(office.client.machine, WEB, HTTPS, "web")

    office.owner().power_off()
    download.finish()
    office.client.expect_same_tunnel()
    expect(not is_open(office.client.machine, WEB, HTTP), "bob has lost his group's rules")

    office.expect_login("ann", "staff")


PARTS = [logins, changed_group, disabled_account, failover]
NEEDS: dict[object, list[object]] = {}
