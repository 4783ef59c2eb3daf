"""A router that tracks connections, and drops packets with foreign source addresses."""

from .failure import eventually
from .site import Machine

# The only name that the DNS servers know.
NAME = "www.example.org"


def set_rules(router: Machine, uplinks: str, chains: str = "", opened: str = "ct status dnat") -> None:
    """Replaces the router's rules, but not its states. From the ports `uplinks`, only `opened` flows may start."""
    router.run(f"""nft -f - <<END
    flush ruleset
    table ip router {{
      chain sources {{ type filter hook prerouting priority raw; fib saddr . iif oif missing drop; }}
      chain states {{
        type filter hook forward priority filter
        ct state established,related accept
        oifname {{ {uplinks} }} ct state invalid drop
        {opened} accept
        iifname {{ {uplinks} }} drop
      }}
      {chains}
    }}\nEND""")


def clear_states(router: Machine) -> None:
    """Forgets all UDP flows. conntrack exits with 1 if there are none."""
    router.run("conntrack -D -p udp", codes=(0, 1))


def start_dns_server(machine: Machine, address: str) -> None:
    """Starts a DNS server without an upstream server, which resolves `NAME` to the address."""
    options = f"--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --host-record={NAME},{address}"
    machine.run(f"dnsmasq {options} </dev/null >{machine.disk}/dns.log 2>&1 &")
    eventually(lambda: machine.run("ss -Hlun sport = 53 | grep ."))
