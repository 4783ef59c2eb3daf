"""The site of docs/services.md with real servers. Start it with `./scripts/test servers`.

    laptop -- internet -- router --+-- vm1, vm2, vm3: a cluster from `holdfast init`
                            |      +-- web1, web2, www1, www2: nginx
                         routed    +-- pc: an office host
                                   +-- db1, db2: PostgreSQL under Patroni
                                   +-- infra: DNS, and Patroni's etcd

The operator works on a standby. Only www1 and www2, which use direct return, know about the gateway.
Only the part `database` needs PostgreSQL, Patroni and etcd.
"""

import json
import re
import shutil
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import NamedTuple

from gateway import LAPTOP, PASSWORD
from harness.advice import advice
from harness.clients import Client, eap_secret
from harness.failure import eventually, expect
from harness.manual import Manual
from harness.site import HARNESS, Machine, Site
from office import (
    FLOATING,
    RESOLVER,
    ROUTED,
    add_host,
    add_router,
    start_cluster,
    start_daemon,
    wait_for_owner,
)

PAGE = "services.md"
WEB_SERVERS = {"web1": "10.0.1.20", "web2": "10.0.1.21"}
RETURN_SERVERS = {"www1": "10.0.1.41", "www2": "10.0.1.42"}
DATABASES = {"db1": "10.0.1.31", "db2": "10.0.1.32"}
WEB, SHOP = "http://10.200.0.1/", "https://10.200.0.1/"
INTRANET, WWW = "http://10.0.1.101/", "http://10.0.1.103/"
PC, DIRECT_NAT, POOL = "10.0.1.50", "10.0.1.102", "10.213.0.0/24"
# The length of the file that the clients download, which has about a megabyte.
LARGE_LINES = 150_000
PRIMARY, REPLICA = (f"host=10.200.0.2 port={it} user=postgres connect_timeout=3" for it in (5000, 5001))
# With this many requests, each of two servers almost certainly gets one.
REQUESTS = 24

NGINX_CONF = """
user root;
pid /run/nginx.pid;
events {}
http {
  access_log off;
  server {
    listen 80;
    listen 443 ssl;
    ssl_certificate /root/cert.pem;
    ssl_certificate_key /root/key.pem;
    root /root/www;
    location = /who { return 200 $remote_addr; }
  }
}"""


@dataclass
class Office:
    manual: Manual
    members: list[Machine]
    servers: dict[str, Machine]
    client: Client
    router: Machine
    # The clients outside the tunnels, by their addresses.
    direct: dict[str, Machine]

    def owner(self) -> Machine:
        return wait_for_owner(self.members)

    def standby(self) -> Machine:
        owner = self.owner()
        return next(it for it in self.members if it is not owner)

    def expect_ok(self) -> None:
        """`status` exits with 0 only if it says OK."""
        eventually(lambda: [it.run("holdfast status") for it in self.members])

    def expect_listed(self, *patterns: str) -> None:
        def check() -> None:
            listed = self.standby().run("holdfast service list")
            expect(all(re.search(it, listed) for it in patterns), f"the list lacks {patterns}:\n{listed}")

        eventually(check)

    def expect_answers(self, url: str, servers: set[str], client: Machine | None = None) -> None:
        names = (client or self.client.machine).run(f"for _ in $(seq {REQUESTS}); do curl -fsSk --max-time 10 {url}; done")
        expect(set(names.split()) == servers, f"{url} was answered by {names.split()}")

    def expect_direct_service(self, url: str, servers: set[str], nat: str | None) -> None:
        """Checks that the direct clients reach all servers, as `nat` or as themselves, also with a download."""
        for address, client in self.direct.items():
            self.expect_answers(url, servers, client)
            seen = client.run(f"curl -fsS --max-time 10 {url}who")
            expect(seen == (nat or address), f"the servers of {url} see {client.name} as {seen}")
            client.run(f"curl -fsS --max-time 20 {url}large | cmp - <(seq {LARGE_LINES})")

    def refused_as_too_large(self) -> int:
        return int(self.router.run("nstat -asz IpFragFails").split()[2])

    def query(self, service: str, sql: str) -> list[str]:
        return self.client.machine.run(f"{postgres_programs()}/psql -Atc '{sql}' '{service}'").split()

    def expect_roles(self, primary: str, replica: str) -> None:
        for service, used, unused in ("primary", primary, replica), ("replica", replica, primary):
            self.expect_listed(rf"{service} +{used} .* up ", rf"{service} +{unused} .* failing ")
        for service, name in (PRIMARY, primary), (REPLICA, replica):
            reached = self.query(service, "SELECT host(inet_server_addr())")
            expect(reached == [DATABASES[name]], f"{service} leads to {reached}")
        self.expect_ok()


class Row(NamedTuple):
    number: str
    connection: str
    server: str


class Writer:
    """An application behind the tunnel that keeps writing to the primary."""

    def __init__(self, office: Office) -> None:
        self.office = office
        shutil.copy(HARNESS / "database_writer.py", office.client.machine.file("."))
        self.job = office.client.machine.start(f"/usr/bin/python3 database_writer.py '{PRIMARY}'")

    def rows(self) -> list[Row]:
        return [Row(*it) for it in re.findall(r"(?m)^row (\d+) (\d+) (\S+)\n", self.job.output())]

    def wait_for_row(self, server: str) -> Row:
        # The next row may have been committed already.
        known = len(self.rows()) + 1

        def newest() -> Row:
            rows = [it for it in self.rows()[known:] if it.server == DATABASES[server]]
            expect(rows, f"nothing is written to {server}:\n{self.job.output()[-1000:]}")
            return rows[-1]

        return eventually(newest)

    def finish(self) -> None:
        self.job.finish()
        lost = {it.number for it in self.rows()} - {*self.office.query(PRIMARY, "SELECT * FROM written")}
        expect(not lost, f"the primary lacks the committed rows {lost}")


def postgres_programs() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin"))


def start_program(machine: Machine, name: str, command: str) -> None:
    machine.run(f"cd /; {command} </dev/null >{machine.disk}/{name}.log 2>&1 &")


def start_nginx(server: Machine) -> None:
    server.file("nginx.conf").write_text(NGINX_CONF)
    server.run(f"""
      mkdir -p www /var/lib/nginx; echo {server.name} >www/index.html; echo ok >www/health
      seq {LARGE_LINES} >www/large
      openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -subj /CN={server.name} -keyout key.pem -out cert.pem
      nginx -e {server.disk}/nginx.log -c /root/nginx.conf </dev/null""")


def start_patroni(server: Machine, role: str) -> None:
    address = DATABASES[server.name]
    settings = {
        "scope": "shop",
        "name": server.name,
        "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
        "etcd3": {"host": f"{RESOLVER}:2379"},
        "bootstrap": {"dcs": {"loop_wait": 2}},
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": f"{address}:5432",
            "connect_address": f"{address}:5432",
            "bin_dir": str(postgres_programs()),
            "data_dir": "/var/lib/postgresql/data",
            "pgpass": "/var/lib/postgresql/pgpass",
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "pg_hba": [f"host {it} all 10.0.1.0/24 trust" for it in ("all", "replication")],
            "parameters": {"unix_socket_directories": "/var/lib/postgresql"},
        },
    }
    server.file("/etc/patroni.yml").write_text(json.dumps(settings))
    server.run("install -d -o postgres /var/lib/postgresql")

    # As process 1, Patroni reaps the stopped server, which the emulated init does not.
    container = "unshare --ipc --pid --fork --mount-proc"
    user = "setpriv --reuid postgres --regid postgres --clear-groups --reset-env"
    start_program(server, "patroni", f"{container} {user} patroni /etc/patroni.yml")
    eventually(lambda: server.run(f"curl -fsS http://{address}:8008/{role}"))


def start_databases(servers: dict[str, Machine]) -> None:
    url = f"http://{RESOLVER}:2379"
    etcd = f"etcd --data-dir /var/lib/etcd --listen-client-urls {url} --advertise-client-urls {url}"
    start_program(servers["infra"], "etcd", etcd)
    start_patroni(servers["db1"], "primary")
    start_patroni(servers["db2"], "replica")


def build(site: Site, manual: Manual) -> Office:
    router = add_router(site)
    addresses = {"infra": RESOLVER} | WEB_SERVERS | RETURN_SERVERS | DATABASES
    servers = {name: add_host(site, name, address) for name, address in addresses.items()}
    start_program(servers["infra"], "dns", "dnsmasq --no-daemon --no-resolv --conf-file=/dev/null --address=/#/")
    for name in WEB_SERVERS | RETURN_SERVERS:
        start_nginx(servers[name])

    members = start_cluster(site)
    members[0].run(f"echo {PASSWORD} | holdfast user add bob --profile strongswan")
    client = Client(add_host(site, "laptop", LAPTOP), "people", "")
    shutil.copy(members[0].file("bob-ca.pem"), client.machine.file("/etc/swanctl/x509ca"))
    client.configure(members[0].file("bob.conf").read_text() + eap_secret("bob", PASSWORD))
    client.connect()
    direct = {PC: add_host(site, "pc", PC), ROUTED: add_host(site, "routed", ROUTED)}
    return Office(manual, members, servers, client, router, direct)


def web(office: Office) -> None:
    steps = office.manual.follow(PAGE, "Balance a web service")
    steps.run(office.standby(), "holdfast service add")
    steps.run(office.standby(), "holdfast service list")
    steps.run(office.client.machine, "curl")

    office.expect_answers(WEB, {*WEB_SERVERS})
    office.expect_ok()


def firewall(office: Office) -> None:
    """A server's firewall admits the members' checks, but not the users' traffic."""
    server = office.servers["web2"]
    server.run(f"nft 'table ip strict {{ chain input {{ type filter hook input priority 0; ip saddr {FLOATING} drop; }}; }}'")
    browsing = office.client.machine.start(f"until read -t 0.1; do curl -s --max-time 1 {WEB} || true; done")

    with advice(office.standby(), "target_silent") as action:
        office.expect_listed(rf"web +{WEB_SERVERS['web2']} .* silent +ok ")
        action.names("the target's firewall")
        server.run("nft delete table ip strict")

    browsing.type("stop")
    browsing.finish()
    office.expect_answers(WEB, {*WEB_SERVERS})
    office.expect_ok()


def https(office: Office) -> None:
    """The check sees a broken application behind a working nginx, and only its own service avoids the server."""
    office.manual.follow(PAGE, "Health checks").run(office.standby(), "holdfast service add shop")
    all_up = [rf"shop +{it} .* up " for it in WEB_SERVERS.values()]
    office.expect_listed(*all_up)
    office.expect_answers(SHOP, {*WEB_SERVERS})

    for fault, reason in ("echo failed >www/health", "text"), ("rm www/health", "404"):
        office.servers["web2"].run(fault)
        office.expect_listed(rf"shop +{WEB_SERVERS['web2']} .* failing ", reason)
        eventually(lambda: office.owner().run("holdfast status", codes=(3,)))
        office.expect_answers(SHOP, {"web1"})
        office.expect_answers(WEB, {*WEB_SERVERS})

    office.servers["web2"].run("echo ok >www/health")
    office.expect_listed(*all_up)
    office.expect_ok()


def database(office: Office) -> None:
    """A client keeps writing through a switchover of the database, a failover of the gateway, and a second switchover."""
    start_databases(office.servers)
    office.manual.follow(PAGE, "Balance a database").run(office.standby(), "holdfast service add primary")
    office.expect_roles("db1", "db2")
    office.query(PRIMARY, "CREATE TABLE written (number integer)")
    writer = Writer(office)
    writer.wait_for_row("db1")

    def switch_over(old: str, new: str) -> Row:
        office.servers[old].run(f"patronictl -c /etc/patroni.yml switchover --leader {old} --candidate {new} --force")
        office.expect_roles(new, old)
        return writer.wait_for_row(new)

    before = switch_over("db1", "db2")
    log = (office.servers["db1"].disk / "patroni.log").read_text()
    expect(not re.search("ConnectionResetError|BrokenPipeError", log), "the checks fill Patroni's log with errors")

    owner = office.owner()
    owner.power_off()
    writer.wait_for_row("db2")
    owner.boot()
    start_daemon(owner)
    office.expect_roles("db2", "db1")
    expect(writer.wait_for_row("db2").connection == before.connection, "the gateway's failover ended the connection")

    switch_over("db2", "db1")
    writer.finish()
    office.client.expect_same_tunnel()


def expect_direct_clients(office: Office, url: str, servers: set[str], nat: str | None) -> None:
    """Checks a service before and after a switchover, which must move its addresses."""
    refused = office.refused_as_too_large()
    office.expect_direct_service(url, servers, nat)
    expect(office.refused_as_too_large() > refused, "the download needed no path MTU discovery")
    office.expect_answers(url, servers)
    office.expect_ok()

    office.owner().run("holdfast switchover")
    office.expect_direct_service(url, servers, nat)
    office.expect_answers(url, servers)
    office.expect_ok()


def direct_nat(office: Office) -> None:
    """The office, a routed client and a VPN user fetch one address from unchanged servers."""
    steps = office.manual.follow(PAGE, "Direct clients with NAT")
    steps.run(office.standby(), "holdfast service add")
    office.expect_listed(*(rf"intranet +{it} .* up " for it in WEB_SERVERS.values()))
    for client in office.direct[PC], office.client.machine:
        steps.run(client, "curl")

    idle = office.direct[PC].start("exec 3<>/dev/tcp/10.0.1.101/80; echo connected; cat")
    idle.wait_for("connected")
    shown = steps.run(office.owner(), "holdfast flow list")
    expect(re.search(rf"(?m)^(?=.*{PC}:\d+ ).*\bdirect\b", shown), f"the list lacks the office's flow:\n{shown}")
    idle.finish()

    seen = office.client.machine.run(f"curl -fsS --max-time 10 {INTRANET}who")
    expect(seen == FLOATING, f"the servers see the VPN user as {seen}")
    expect_direct_clients(office, INTRANET, {*WEB_SERVERS}, DIRECT_NAT)


def direct_return(office: Office) -> None:
    """The same clients fetch one address from servers that see the clients' own addresses."""
    steps = office.manual.follow(PAGE, "Direct return")
    for name in RETURN_SERVERS:
        steps.run(office.servers[name], "sysctl")
    steps.run(office.standby(), "holdfast target add")
    office.expect_listed(*(rf"www +{it} .* up " for it in RETURN_SERVERS))
    for client in office.direct[PC], office.client.machine:
        steps.run(client, "curl")

    seen = office.client.machine.run(f"curl -fsS --max-time 10 {WWW}who")
    expect(ip_address(seen) in ip_network(POOL), f"the servers see the VPN user as {seen}")
    expect_direct_clients(office, WWW, {*RETURN_SERVERS}, None)


def maintenance(office: Office) -> None:
    """After a switchover, a drain waits for an idle connection and for nothing else."""
    connect = f"for _ in $(seq {REQUESTS}); do exec {{fd}}<>/dev/tcp/10.200.0.1/80; done"
    idle = office.client.machine.start(f"{connect}; echo connected; cat")
    idle.wait_for("connected")
    office.owner().run("holdfast switchover")

    drain = f"holdfast target drain {WEB_SERVERS['web1']} --wait"
    office.standby().run(f"timeout 15 {drain}", codes=(124,))
    idle.finish()
    office.standby().run(drain)

    office.servers["web1"].run("kill $(cat /run/nginx.pid)")
    office.expect_listed("refused")
    office.expect_answers(WEB, {"web2"})
    office.expect_ok()


PARTS = [web, firewall, https, database, direct_nat, direct_return, maintenance]
NEEDS: dict[object, list[object]] = {firewall: [web], https: [web], maintenance: [web]}
