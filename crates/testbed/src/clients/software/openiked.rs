//! OpenIKED, configured as described in docs/clients.md. It cannot rekey on request, only when a
//! lifetime expires.

use super::Software;
use crate::clients::certificates::OFFICE;
use crate::clients::host::{Host, OperatorFiles, SaSet};
use crate::clients::profiles::{AuthMethod, Profile};
use crate::clients::settings::{OFFICE_INNER, OFFICE_KEY, OFFICE_NETWORK, SERVICE};
use crate::error::TestbedError;
use crate::topology::COMMON;
use crate::wait::wait_until;
use std::time::Duration;

/// The IKE SA lifetime of the OpenIKED test client, which rekeys when the lifetime expires. It is
/// long enough that the test case ends before a second rekey is due.
const IKE_LIFETIME_S: u64 = 40;
/// The Child SA lifetime of the OpenIKED test client, in bytes. The test's ordinary requests stay
/// below it, and [`OpenIked::rekey`] forces a rekey by downloading more.
const CHILD_LIFETIME_BYTES: u64 = 400 << 10;
/// The connect timeout. OpenIKED initiates its first connection a few seconds after it starts.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The adapter that runs OpenIKED as the VPN client in interoperability tests.
#[derive(Debug)]
pub(in crate::clients) struct OpenIked;

impl Software for OpenIked {
    fn packaged_program(&self) -> Option<&'static str> {
        Some("usr/sbin/iked")
    }

    fn configure(
        &self,
        host: &Host,
        _: &Profile,
        auth_method: AuthMethod,
        operator_files: OperatorFiles<'_>,
    ) -> Result<(), TestbedError> {
        let [name, _] = OFFICE;
        let proof = match auth_method {
            AuthMethod::Certificate => "rsa".to_owned(),
            _ => format!("psk \"{OFFICE_KEY}\""),
        };
        host.guest.write(
            "iked.conf",
            &format!(
                "ikev2 active esp from {OFFICE_NETWORK} to {SERVICE} peer {COMMON} srcid {name} \
                 ikelifetime {IKE_LIFETIME_S} lifetime 3h bytes {CHILD_LIFETIME_BYTES} {proof}\n"
            ),
        )?;
        let (dir, certificates) = (host.dir.display(), operator_files.certificates.dir.display());
        // Repeat the package's installation steps, and add the office's route into the tunnel.
        host.guest
            .run(&format!(
                "grep -q ^_iked: /etc/passwd || {{
  echo _iked:x:998:998::/var/lib/openiked/empty:/usr/sbin/nologin >> /etc/passwd
  echo _iked:x:998: >> /etc/group
}}
install -m 600 {dir}/iked.conf /etc/iked.conf
install -D -m 600 {certificates}/office.key /etc/iked/private/local.key
openssl pkey -in {certificates}/office.key -pubout -out /etc/iked/local.pub || exit 1
install -m 644 {certificates}/office.pem /etc/iked/certs
install -m 644 {certificates}/company.pem {certificates}/offices.pem /etc/iked/ca
ip route add {SERVICE} dev outside src {OFFICE_INNER}
"
            ))
            .map(drop)
    }

    fn connect(&self, host: &Host) -> Result<(), TestbedError> {
        let log = host.dir.join(self.log());
        host.guest.run(&format!("iked -d -v > {} 2>&1 &\n", log.display()))?;
        wait_until("OpenIKED's connection", TIMEOUT, || {
            Ok(self.list_sas(host).ok().filter(SaSet::is_complete).map(drop))
        })
    }

    fn disconnect(&self, host: &Host) -> Result<(), TestbedError> {
        host.guest.run(&format!("ikectl reset id {COMMON}\n")).map(drop)
    }

    fn list_sas(&self, host: &Host) -> Result<SaSet, TestbedError> {
        host.guest.run("ikectl show sa\n").map(|list| parse(&list))
    }

    fn rekey(&self, host: &Host, ike: bool) -> Result<(), TestbedError> {
        if ike {
            return Ok(());
        }
        let download = host.start_download()?;
        host.finish_download(download).map(drop)
    }

    fn rekey_timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(IKE_LIFETIME_S) + TIMEOUT)
    }

    fn log(&self) -> &'static str {
        "iked.log"
    }
}

/// Parses the output of `ikectl show sa`, which lists each IKE SA followed by its Child SAs. A
/// replaced SA is listed until it is deleted.
fn parse(list: &str) -> SaSet {
    let mut sas = SaSet::default();
    let mut is_established = false;
    for line in list.lines() {
        let after = |word: &str| {
            let mut words = line.split_whitespace().skip_while(|it| *it != word);
            words.nth(1).map(str::to_owned)
        };
        if line.starts_with("iked_sas:") {
            is_established = line.contains(" ESTABLISHED ");
            sas.ike.extend(after("ispi").filter(|_| is_established));
        } else if line.trim_start().starts_with("sa_childsas:") && is_established {
            sas.child.extend(after("ESP"));
        }
    }
    sas
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interop_harness_ignores_replaced_sas_in_openiked_output() {
        let list = "iked_sas: 0x5 rspi 0x23 ispi 0x88 198.51.100.79:500->198.51.100.100:500<IPV4/198.51.100.100>[] CLOSING i
iked_sas: 0x6 rspi 0x8e ispi 0xb2 198.51.100.79:500->198.51.100.100:500<IPV4/198.51.100.100>[] ESTABLISHED r nexti
  sa_childsas: 0x7 ESP 0x508dd924 in 198.51.100.100:500 -> 198.51.100.79:500 (LA)
  sa_childsas: 0x8 ESP 0xe0f528d6 out 198.51.100.79:500 -> 198.51.100.100:500 (L)
iked_activesas: 0x7 ESP 0x508dd924 in 198.51.100.100:500 -> 198.51.100.79:500 (LA)
";
        let sas = parse(list);
        assert!(sas.is_complete());
        assert_eq!(sas.ike.first().map(String::as_str), Some("0xb2"));
    }
}
