"""The procedures that give a partner and a group of users access to a gateway from `holdfast init`."""

from gateway import FAR, HTTP, PASSWORD, Gateway, is_open
from harness.advice import advice
from harness.clients import start_web_server
from harness.failure import eventually, expect
from lab import CONFIG

HTTPS = 443


def partner(lab: Gateway) -> None:
    vm, branch = lab.machines[0], lab.add_client("branch", "198.51.100.9").machine
    branch.run("ip address add 10.78.0.1/16 dev lo")
    branch.append("/etc/swanctl/swanctl.conf", "include conf.d/*.conf")

    steps = lab.manual.follow("peers.md", "Add a branch")
    steps.run(vm, "(umask")
    steps.run(branch, "install", KEY=vm.file("branch.psk").read_text().strip())
    steps.run(lab.web, "ip route add")
    eventually(lambda: vm.run("holdfast connection list | grep -w branch | grep -w up"))
    steps.run(vm, "holdfast connection list")
    steps.run(branch, "ping")

    second = lab.manual.section("peers.md", "Add a branch").blocks[0].commands.replace("branch", "second")
    refusal = vm.run(second, codes=(1,))
    expect("addresses_taken" in refusal, f"the refusal of the same network lacks its code:\n{refusal}")
    vm.run(f"{second} --accept addresses_taken")
    with advice(vm, "addresses_contested") as action:
        action.run("holdfast config check", shows="10.78.0.0/16")
        vm.run("holdfast connection remove second")

    vm.run("holdfast connection remove branch")
    branch.power_off()


def groups(lab: Gateway) -> None:
    vm = lab.machines[0]
    vm.run(f"echo {PASSWORD} | holdfast user add alice")
    steps = lab.manual.follow("access.md", "Groups")
    vm.append(CONFIG, steps.file("toml"))
    steps.run(vm, "holdfast config reload")
    users = steps.run_quoted(vm, "holdfast user list")
    expect(users.count("contractors") == 2, f"the list lacks alice's group or her connection:\n{users}")
    vm.run(f"echo {PASSWORD} | holdfast user add dora --group contractors --profile strongswan --strict")
    vm.run("grep contractors dora.conf; grep ::/0 dora.conf")

    # A device keeps its profile and its tunnel, and gets the group's rules.
    lab.end_downloads()
    start_web_server(lab.web, str(HTTPS))
    vm.run("holdfast user groups bob --group contractors")
    eventually(lambda: expect(not is_open(lab.laptop, FAR, HTTP), "a contractor reaches the internet"))
    eventually(lambda: expect(is_open(lab.laptop, lab.web_address, HTTPS), "a contractor cannot reach the server"))
    vm.run("holdfast user groups bob --none")
    eventually(lambda: lab.expect_service(vm.address))
    lab.start_downloads()
