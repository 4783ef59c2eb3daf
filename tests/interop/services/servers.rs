//! The servers behind the gateway. Every target runs nginx and dnsmasq for all services, so a flow
//! that reaches the wrong target gets an answer that names that target.

use crate::common::TIMEOUT;
use crate::{DNS_ADDRESS, LIMIT_BYTES_PER_S, WEB_ADDRESS};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::process::Process;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{INSIDE, target_address, target_management_address};
use holdfast_testbed::wait::wait_until;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

/// The DNS name that each test DNS server resolves to the address of its own host.
pub(crate) const DNS_NAME: &str = "who.holdfast.example";
pub(crate) const RADIUS_ADDRESS: Ipv4Addr = target_management_address(1);
pub(crate) const RADIUS_SECRET: &str = "of-the-test";
/// The password of both RADIUS users.
pub(crate) const PASSWORD: &str = "wonderland";

/// The web, DNS and RADIUS servers that the test runs on the targets (backends). They stop on drop.
pub(crate) struct Servers {
    /// The nginx processes, in the order of the targets (backend servers) that run them.
    pub(crate) nginx: Vec<Process>,
    _dnsmasq: Vec<Process>,
    _radius: Process,
}

impl Servers {
    /// Gives the testbed's targets (backend servers) their service addresses and routes, and starts
    /// the web, DNS and RADIUS servers.
    pub(crate) fn start(testbed: &Testbed) -> Result<Self, TestbedError> {
        let (mut nginx, mut dnsmasq) = (Vec::new(), Vec::new());
        for (number, host) in (1..).zip(&testbed.topology.targets) {
            // The targets have a route to the mapped prefixes, but none to 192.168.1.0/24.
            host.ip_batch(&format!(
                "addr add {WEB_ADDRESS}/32 dev lo\naddr add {DNS_ADDRESS}/32 dev lo\n\
                 route add 10.201.0.0/16 via {INSIDE}\n"
            ))?;
            nginx.push(start_nginx(testbed, host, number)?);
            dnsmasq.push(start_dnsmasq(testbed, host, number)?);
        }
        Ok(Self { nginx, _dnsmasq: dnsmasq, _radius: start_radius(testbed)? })
    }
}

/// Writes `text` to the file `name` in `dir`, and returns the file's path.
fn write_file(dir: &Path, name: &str, text: &str) -> Result<String, TestbedError> {
    let path = dir.join(name);
    fs::create_dir_all(dir)
        .and_then(|()| fs::write(&path, text))
        .map_err(|e| TestbedError::file("write", &path, e))?;
    Ok(path.display().to_string())
}

/// Starts a test server process with its log in `dir`, and waits until the server logs `ready`.
fn start_server(
    host: &Namespace,
    dir: &Path,
    command: &[&str],
    ready: &str,
) -> Result<Process, TestbedError> {
    let mut server = Process::start(host, command[0], &dir.join("log"), &[], command)?;
    wait_until(command[0], TIMEOUT, || {
        server.expect_running()?;
        Ok(server.log_tail(usize::MAX).contains(ready).then_some(()))
    })?;
    Ok(server)
}

/// Starts a web server that serves the testbed's large file, reports each client's address, and
/// repeats the paths under `/echo/` on connections that it keeps open.
pub(crate) fn start_nginx(
    testbed: &Testbed,
    host: &Namespace,
    number: u8,
) -> Result<Process, TestbedError> {
    let (dir, files) = (testbed.dir(&format!("nginx{number}")), testbed.memory_path("files"));
    let (prefix, root) = (dir.display().to_string(), files.display());
    let has_ipv6 = Path::new("/proc/net/if_inet6").exists();
    let ipv6 = if has_ipv6 { "listen [::]:8080; listen [::]:8081;" } else { "" };
    let text = format!(
        "daemon off;
master_process off;
pid {prefix}/nginx.pid;
error_log stderr notice;
events {{ worker_connections 12000; }}
http {{
  access_log off;
  keepalive_timeout 10m;
  keepalive_requests 1000000;
  client_body_temp_path {prefix}/body;
  proxy_temp_path {prefix}/proxy;
  fastcgi_temp_path {prefix}/fastcgi;
  uwsgi_temp_path {prefix}/uwsgi;
  scgi_temp_path {prefix}/scgi;
  server {{
    listen 8080;
    listen 8081;
    {ipv6}
    root {root};
    limit_rate {LIMIT_BYTES_PER_S};
    location = /who {{
      return 200 \"target{number} saw $remote_addr\";
    }}
    location /echo/ {{
      limit_rate 0;
      return 200 \"target{number} $uri;\";
    }}
  }}
}}
"
    );
    let file = write_file(&dir, "nginx.conf", &text)?;
    let command = ["/usr/sbin/nginx", "-e", "stderr", "-p", &prefix, "-c", &file];
    // nginx logs its version after it has opened its ports.
    start_server(host, &dir, &command, "nginx/1.")
}

/// Starts a DNS server that knows only [`DNS_NAME`] and has no upstream servers.
fn start_dnsmasq(testbed: &Testbed, host: &Namespace, number: u8) -> Result<Process, TestbedError> {
    let (dir, address) = (testbed.dir(&format!("dnsmasq{number}")), target_address(number));
    let text = format!("no-resolv\nno-hosts\nlog-facility=-\nhost-record={DNS_NAME},{address}\n");
    let option = format!("--conf-file={}", write_file(&dir, "dnsmasq.conf", &text)?);
    start_server(host, &dir, &["/usr/sbin/dnsmasq", "--no-daemon", &option], "started, version")
}

/// Starts FreeRADIUS on the management network. The server sends the employee's group in a
/// Filter-Id attribute, and the contractor's group in a Class attribute.
fn start_radius(testbed: &Testbed) -> Result<Process, TestbedError> {
    let text = format!(
        r#"libdir = /usr/lib/freeradius
client members {{
  ipaddr = 10.99.0.0/24
  secret = {RADIUS_SECRET}
  require_message_authenticator = yes
}}
modules {{
  mschap {{
  }}
  eap {{
    default_eap_type = mschapv2
    mschapv2 {{
    }}
  }}
}}
server test {{
  listen {{
    type = auth
    ipaddr = {RADIUS_ADDRESS}
    port = 1812
  }}
  authorize {{
    update control {{
      Cleartext-Password := "{PASSWORD}"
    }}
    if (&User-Name == "erin") {{
      update reply {{
        Filter-Id := "employees"
      }}
    }}
    if (&User-Name == "carl") {{
      update reply {{
        Class := "contractors"
      }}
    }}
    eap
  }}
  authenticate {{
    eap
    Auth-Type MS-CHAP {{
      mschap
    }}
  }}
}}
"#
    );
    let dir = testbed.dir("radius");
    write_file(&dir, "radiusd.conf", &text)?;
    let place = dir.display().to_string();
    let command = ["/usr/sbin/freeradius", "-X", "-n", "radiusd", "-d", &place];
    start_server(testbed.topology.target(1)?, &dir, &command, "Ready to process requests")
}
