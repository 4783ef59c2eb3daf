"""The hook that moves the common address in AWS, against a stand-in for its API on loopback.

usage: test_move_address.py HOOK"""
import datetime
import http.server
import importlib.machinery
import importlib.util
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import unittest
import urllib.parse

HOOK = sys.argv.pop()
OWN, OTHER, ADDRESS = "eni-own", "eni-other", "10.0.1.100"
INSIDE, INSIDE_ADDRESS, FURTHER = "eni-inside", "10.0.2.100", "10.0.1.101"
KEYS = {"AccessKeyId": "AKIDEXAMPLE", "SecretAccessKey": "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY", "Token": "a-token"}
# As botocore 1.42 signs the same request.
SIGNATURE = "c386b570fc9a18d3d60f376588aca4676fcb09b0434ac404c22346a791514fbc"


class Cloud(http.server.ThreadingHTTPServer):
    """Metadata and API at once. `refusals` are answered first; `thief` takes the address back so many times.

    With `stale`, the metadata lists the address even while another interface has it."""

    def __init__(self, refusals=(), thief=0, stale=False):
        super().__init__(("127.0.0.1", 0), Answers)
        self.holder, self.refusals, self.thief, self.orders = OTHER, list(refusals), thief, []
        self.others, self.stale = {}, stale
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @property
    def url(self):
        return f"http://127.0.0.1:{self.server_port}"


class Answers(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def say(self, code, text):
        body = text.encode()
        self.send_response(code)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        self.say(200, "of-metadata")

    def do_GET(self):
        cloud, base = self.server, "/latest/meta-data/"
        if self.headers["X-aws-ec2-metadata-token"] != "of-metadata":
            return self.say(401, "no token")
        station = "network/interfaces/macs/02:00:00:00:00:01/"
        inside = "network/interfaces/macs/02:00:00:00:00:02/"
        others = {own: "".join(f"\n{it}" for it, at in cloud.others.items() if at == own) for own in (OWN, INSIDE)}
        is_listed = cloud.holder == OWN or cloud.stale
        known = {
            "placement/region": "eu-central-1",
            "iam/security-credentials/": "holdfast",
            "iam/security-credentials/holdfast": json.dumps(KEYS),
            "network/interfaces/macs/": "02:00:00:00:00:01/\n02:00:00:00:00:02/",
            f"{inside}interface-id": INSIDE,
            f"{inside}local-ipv4s": "10.0.2.7" + others[INSIDE],
            f"{station}interface-id": OWN,
            f"{station}local-ipv4s": "10.0.1.7" + others[OWN] + (f"\n{ADDRESS}" if is_listed else ""),
        }
        if self.path.endswith("local-ipv4s") and cloud.holder == OWN and cloud.thief:
            cloud.thief, cloud.holder = cloud.thief - 1, OTHER
        path = self.path.removeprefix(base)
        return self.say(200, known[path]) if path in known else self.say(404, "")

    def do_POST(self):
        cloud = self.server
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        order = {name: value for name, (value,) in urllib.parse.parse_qs(body).items()}
        cloud.orders.append(order)
        if "Signature=" not in self.headers.get("Authorization", ""):
            return self.say(401, "AuthFailure")
        if order["Action"] == "DescribeNetworkInterfaceAttribute":
            return self.say(403, "UnauthorizedOperation")
        if cloud.refusals:
            return self.say(*cloud.refusals.pop(0))
        if "DryRun" in order:
            is_known = order["Action"] != "AssignPrivateIpAddresses"
            return self.say(412, "DryRunOperation") if is_known else self.say(400, "UnknownParameter")
        if order["Action"] == "ReplaceRoute":
            cloud.others[f"{order['RouteTableId']} {order['DestinationCidrBlock']}"] = order["NetworkInterfaceId"]
        elif order["Action"] == "AssociateAddress":
            cloud.others[order["AllocationId"]] = order["NetworkInterfaceId"]
        elif order["PrivateIpAddress.1"] == ADDRESS:
            cloud.holder = order["NetworkInterfaceId"]
        else:
            cloud.others[order["PrivateIpAddress.1"]] = order["NetworkInterfaceId"]
        return self.say(200, "<AssignPrivateIpAddressesResponse/>")


# Stands in for `holdfast status --json`: prints the next line of the file `statuses`, and repeats the last one.
HOLDFAST = """#!/bin/sh
[ "$*" = "status --json --socket the-socket" ] || exit 2
head -n 1 "$0.statuses"
[ "$(wc -l <"$0.statuses")" = 1 ] || sed -i 1d "$0.statuses"
"""
OWNER = {"role": "owner", "inside_address": INSIDE_ADDRESS, "further_common_addresses": []}


def run(cloud, event="ownership_taken", statuses: tuple[dict, ...] = (OWNER,), more: str = "", **fields):
    """Runs the hook for an event as `holdfast hooks` does."""
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as settings, tempfile.TemporaryDirectory() as programs:
        settings.write(f"address = {ADDRESS}\ninterface = '{OWN}'  # ours\nmetadata = {cloud.url}\napi = {cloud.url}\n{more}")
        settings.flush()
        pathlib.Path(programs, "holdfast.statuses").write_text("".join(json.dumps(it) + "\n" for it in statuses))
        pathlib.Path(programs, "holdfast").write_text(HOLDFAST)
        pathlib.Path(programs, "holdfast").chmod(0o755)
        environment = {
            "MOVE_ADDRESS_SETTINGS": settings.name,
            "MOVE_ADDRESS_PAUSE_S": "0.01",
            "HOLDFAST_SOCKET": "the-socket",
            "PATH": f"{programs}:{os.environ['PATH']}",
        }
        line = json.dumps({"event": event, "epoch": 7, "fields": fields})
        done = subprocess.run([HOOK], input=line, env=environment, capture_output=True, text=True, timeout=30)
    return done.returncode, done.stderr


class Moves(unittest.TestCase):
    def test_the_address_comes_to_the_owner(self):
        cloud = Cloud()
        self.assertEqual(run(cloud)[0], 0)
        self.assertEqual(cloud.holder, OWN)
        (order,) = cloud.orders
        self.assertEqual((order["Action"], order["AllowReassignment"]), ("AssignPrivateIpAddresses", "true"))
        self.assertEqual(order["PrivateIpAddress.1"], ADDRESS)

    def test_who_starts_late_takes_it_if_it_owns_and_nobody_else_does(self):
        for role, holder in [("owner", OWN), ("standby", OTHER)]:
            cloud = Cloud()
            self.assertEqual(run(cloud, "state", role=role)[0], 0)
            self.assertEqual(cloud.holder, holder)
        cloud = Cloud()
        self.assertEqual(run(cloud, "ownership_lost")[0], 0)
        self.assertEqual(cloud.orders, [])

    def test_throttled_and_expired_calls_are_repeated(self):
        cloud = Cloud([(503, "RequestLimitExceeded"), (400, "RequestExpired")])
        code, said = run(cloud)
        self.assertEqual((code, cloud.holder, len(cloud.orders)), (0, OWN, 3))
        self.assertIn("RequestLimitExceeded", said)

    def test_what_a_former_owners_late_call_took_is_taken_again(self):
        cloud = Cloud(thief=1)
        self.assertEqual(run(cloud)[0], 0)
        self.assertEqual((cloud.holder, len(cloud.orders)), (OWN, 2))

    def test_the_address_is_requested_although_stale_metadata_lists_it(self) -> None:
        for refusals in [[], [(503, "RequestLimitExceeded")]]:
            cloud = Cloud(refusals, stale=True)
            self.assertEqual((run(cloud)[0], cloud.holder, len(cloud.orders)), (0, OWN, len(refusals) + 1))

    def test_a_refusal_for_good_is_told(self):
        code, said = run(Cloud([(403, "UnauthorizedOperation")] * 9))
        self.assertEqual(code, 1)
        self.assertIn("UnauthorizedOperation", said)

    def test_a_former_owner_does_not_take_the_address(self) -> None:
        standby, no_daemon = {"role": "standby"}, {"error": {}}
        for statuses in [(standby,), (OWNER, standby), (OWNER, no_daemon)]:
            cloud = Cloud()
            self.assertEqual((run(cloud, statuses=statuses)[0], cloud.orders), (1, []))

    def test_nat_addresses_move_but_a_machines_own_address_does_not(self) -> None:
        for own, holder in [("10.0.1.7", OWN), (ADDRESS, OTHER)]:
            cloud = Cloud()
            status = {**OWNER, "common_address": ADDRESS, "member_address": own, "floating_addresses": [FURTHER]}
            self.assertEqual(run(cloud, statuses=(status,), more="address =")[0], 0)
            self.assertEqual((cloud.holder, cloud.others), (holder, {FURTHER: OWN}))

    def test_each_address_for_direct_clients_moves_to_the_interface_of_its_subnet(self) -> None:
        cloud, nat = Cloud(), "10.0.2.102"
        status = {**OWNER, "floating_addresses": [FURTHER, nat]}
        self.assertEqual(run(cloud, statuses=(status,), more=f"inside_interface = {INSIDE}")[0], 0)
        self.assertEqual(cloud.others, {FURTHER: OWN, nat: INSIDE, INSIDE_ADDRESS: INSIDE})

    def test_routes_and_the_public_address_move_between_zones(self) -> None:
        cloud = Cloud([(503, "RequestLimitExceeded")])
        self.assertEqual(run(cloud, more="route_tables = rtb-a rtb-b\nelastic_ip = eipalloc-1")[0], 0)
        self.assertEqual(cloud.others, dict.fromkeys([f"rtb-a {ADDRESS}/32", f"rtb-b {ADDRESS}/32", "eipalloc-1"], OWN))

    def test_the_inside_and_further_addresses_move_too(self) -> None:
        cloud = Cloud([(503, "RequestLimitExceeded")])
        status = {**OWNER, "further_common_addresses": [FURTHER, "2001:db8::1"]}
        self.assertEqual(run(cloud, statuses=(status,), more=f"inside_interface = {INSIDE}")[0], 0)
        self.assertEqual((cloud.holder, cloud.others), (OWN, {FURTHER: OWN, INSIDE_ADDRESS: INSIDE}))
        self.assertEqual(cloud.orders[-1]["PrivateIpAddress.1"], ADDRESS, "the others did not wait for it")

    def test_the_owner_moves_nothing_to_the_interface_of_another_instance(self) -> None:
        cloud = Cloud()
        self.assertEqual((run(cloud, more=f"interface = {OTHER}\nroute_tables = rtb-a")[0], cloud.orders), (1, []))

    def test_a_standby_checks_its_interface_and_the_api_and_moves_nothing(self) -> None:
        zones, denied = "route_tables = rtb-a\nelastic_ip = eipalloc-1", [(403, "UnauthorizedOperation")]
        for more, refusals, fault in [
            ("", [], ""),
            (zones, [], ""),
            ("", denied, ""),
            (zones, denied, "IAM role"),
            ("", [(401, "AuthFailure")], "AuthFailure"),
            (f"interface = {OTHER}", [], "not an interface of this instance"),
        ]:
            cloud = Cloud(refusals)
            code, said = run(cloud, "standby_check", ({"role": "standby"},), more)
            self.assertEqual((code, cloud.holder, cloud.others), (int(bool(fault)), OTHER, {}), said)
            self.assertIn(fault, said)

    def test_the_owners_check_tells_a_lost_address_from_an_api_that_is_down(self) -> None:
        for holder, more, code in [(OWN, "", 0), (OTHER, "", 3), (OTHER, "route_tables = rtb-a", 1)]:
            cloud = Cloud([(503, "Unavailable")])
            cloud.holder = holder
            self.assertEqual((run(cloud, "owner_check", more=more)[0], cloud.holder), (code, holder))

    def test_both_checks_refuse_a_line_that_is_not_a_known_setting(self) -> None:
        cloud = Cloud()
        cloud.holder = OWN
        for line, fault in [
            ("elastic-ip = hush", ":5: unknown setting; use elastic_ip\n"),
            ("elastic_ip: hush", ":5: expected NAME = VALUE"),
            ("= hush", ":5: unknown setting; use interface or "),
            (" \r\n  # elastic-ip = hush", ""),
        ]:
            for event in "standby_check", "owner_check":
                code, said = run(cloud, event, more=line)
                self.assertEqual(code, int(bool(fault)), said)
                self.assertIn(fault, said)
                self.assertNotIn("hush", said)

    def test_a_misspelled_setting_hides_no_lost_address_and_stops_no_failover(self) -> None:
        cloud, typo = Cloud(), "elastic-ip = eipalloc-1"
        self.assertEqual(run(cloud, "owner_check", more=typo)[0], 3)
        code, said = run(cloud, more=typo)
        self.assertEqual((code, cloud.holder, cloud.others), (0, OWN, {}))
        self.assertIn("unknown setting", said)

    def test_requests_are_signed_as_the_api_wants_it(self):
        loader = importlib.machinery.SourceFileLoader("hook", HOOK)
        hook = importlib.util.module_from_spec(importlib.util.spec_from_loader("hook", loader))
        sys.dont_write_bytecode = True
        loader.exec_module(hook)
        now = datetime.datetime(2026, 1, 2, 3, 4, 5, tzinfo=datetime.timezone.utc)
        body = f"Action=AssignPrivateIpAddresses&PrivateIpAddress.1={ADDRESS}".encode()
        headers = hook.signed(KEYS, "eu-central-1", "ec2.eu-central-1.amazonaws.com", body, now)
        self.assertTrue(headers["authorization"].endswith(f"Signature={SIGNATURE}"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
