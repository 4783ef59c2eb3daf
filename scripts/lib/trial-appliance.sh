#!/bin/bash
# Runs in the appliance's system, which scripts/lib/trial-release.sh boots in a container without a network.
exec >/out/log 2>&1
set -Eeuxo pipefail
trap 'journalctl --no-pager --lines=30 --unit holdfast-syslog --unit server' ERR
# More than the default limits of journald (10000) and of rsyslog (20000).
BURST=25000

# eventually COMMAND...: waits for the command to succeed.
eventually() {
  local - deadline=$((SECONDS + 180))
  set +x
  until "$@"; do
    [ "$SECONDS" -lt "$deadline" ] || return 1
    sleep 0.2
  done
}

holdfast system verify /out/release/holdfast.system
if refusal=$(holdfast system verify /out/tampered.system 2>&1); then false; fi
[[ $refusal == *'was changed after it was signed'* ]]
echo "-- the built-in key accepts the upgrade file, and refuses a tampered one with a matching digest"

systemctl is-active holdfast-journal-size
systemctl start dbus
cd /etc/holdfast
for name in server syslog; do
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj "/CN=$name" \
    -addext subjectAltName=DNS:localhost -keyout $name.key -out $name.pem
done
cat >server.conf <<END
global(maxMessageSize="64k" DefaultNetstreamDriverCAFile="$PWD/syslog.pem"
  DefaultNetstreamDriverCertFile="$PWD/server.pem" DefaultNetstreamDriverKeyFile="$PWD/server.key")
module(load="imtcp")
module(load="imudp")
input(type="imudp" port="514" name="udp")
input(type="imtcp" port="514" name="tcp")
input(type="imtcp" port="6514" name="tls" StreamDriver.Name="ossl" StreamDriver.Mode="1" StreamDriver.AuthMode="x509/certvalid")
template(name="line" type="string" string="%inputname% %app-name% %msg%\n")
action(type="omfile" file="/run/received" template="line")
template(name="origin" type="string" string="%app-name% %structured-data% %msg%\n")
action(type="omfile" file="/run/origins" template="origin")
END
start_server() { systemd-run --unit=server --service-type=notify /usr/sbin/rsyslogd -n -iNONE -f "$PWD/server.conf"; }
forward() { printf '%s\n' "$@" >syslog.env; systemctl restart holdfast-syslog; }
# record: writes each line of its input to the journal, with the daemon's rate limit.
record() {
  local limits
  mapfile -t limits < <(grep ^LogRateLimit /usr/lib/systemd/system/holdfastd.service)
  systemd-run --quiet --pipe "${limits[@]/#/--property=}" logger --size 40000 --tag holdfast-session
}
received() { grep -qsxF "$1" /run/received; }
has_received() { [ "$(grep "holdfast-session $1" /run/received | sort -u | wc -l)" = "$2" ]; }
has_logged() { journalctl --quiet --invocation=0 --unit holdfast-syslog --grep "$1"; }

if forward SERVER=localhost PROTOCL=tls; then false; fi
eventually has_logged 'line 2 must start with'
echo "-- a misspelled syslog setting is refused"

start_server
cp server.pem syslog-ca.pem
long="{\"identity\":\"zoë\\\\$(printf %030000d 0)\"}"
for protocol in tcp udp tls; do
  forward SERVER=localhost PROTOCOL=$protocol
  record <<<"$long"
  eventually received "$protocol holdfast-session $long"
done
echo "-- a record of 30 kB arrives unchanged over TCP, UDP and TLS"

for name in holdfast-audit 'holdfast-session 1 - [journal@32473 uid="0"]'; do
  printf 'SYSLOG_IDENTIFIER=%s\nMESSAGE=forged %s\n' "$name" "${#name}" | setpriv --reuid=65534 logger --journald
  eventually grep -q "^untrusted .journal@32473 uid=\"65534\" .* forged ${#name}$" /run/origins
done
grep -q '^holdfast-session .journal@32473 uid="0" ' /run/origins
echo "-- the server can tell a record from another user's imitation"

forward SERVER=127.0.0.1 PROTOCOL=tls
record <<<confidential
eventually has_logged 'not authorized|not permitted'
rm syslog-ca.pem
forward SERVER=localhost PROTOCOL=tls
eventually has_logged 'self-signed|verify failed'
if received 'tls holdfast-session confidential'; then false; fi
forward SERVER=localhost
eventually received 'tcp holdfast-session confidential'
echo "-- a server with the wrong name or an unknown CA receives nothing"

systemctl stop server
seq --format='burst %g' "$BURST" | record
# Each restart interrupts the delivery of a message.
for _ in $(seq 15); do
  systemctl restart holdfast-syslog
  eventually has_logged 'cannot connect'
done
start_server
eventually has_received burst "$BURST"
echo "-- all $BURST records arrive after an outage of the server and restarts of the forwarder"
/out/ports
touch /out/verdict
