//! Checks what a program needs at startup besides a valid configuration file: the cluster's
//! certificate files, room in the replicated configuration, memory for packets, and the devices,
//! addresses and groups of the machine.
//!
//! A file is often checked on another machine than its member's. Whatever is missing there is not a
//! fault, but is reported as not checked.

use crate::common::pki::{self, Credentials, PkiError};
use crate::common::socket_access::find_group;
use crate::common::store::{self, StoreError};
use crate::common::{cpu, os};
use crate::config::packet_memory::Demand;
use crate::config::shared::Document;
use crate::config::{self, AgentConfig, Config, ConfigError, Problems, Traffic, Warning};
use holdfast_api::quoted;
use holdfast_dpdk_types::Device;
use holdfast_pki::ItemKind;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use toml::de::DeTable;
use zeroize::Zeroizing;

/// A valid configuration with the results of the startup checks.
#[derive(Debug)]
pub struct Checked<T> {
    /// The parsed configuration file.
    pub config: T,
    /// All errors and warnings about the configuration file, in file order.
    pub findings: Vec<Warning>,
    /// One sentence for each part of the configuration that could not be checked on this machine.
    pub unchecked: Vec<String>,
}

/// Checks a cluster member's configuration file by loading it and the files that the daemon would
/// load at startup, without changing anything.
///
/// # Errors
/// Returns the errors of [`Config::load`].
pub fn check_member(path: &Path) -> Result<Checked<Config>, ConfigError> {
    let text = Zeroizing::new(config::text::read(path)?);
    let config = Config::of_file(path, &text)?;
    let own = config.own_address().map(|address| address.ip());
    // Every machine has the loopback addresses.
    let is_home = own.is_some_and(|own| !own.is_loopback() && is_local(own));
    let mut checks = Preflight::new(path, &text, is_home);
    let (cluster, id) = (&config.cluster, config.member.id);
    let files = [&cluster.ca, &cluster.certificate, &cluster.key].map(AsRef::as_ref);
    checks.certificates(files, &format!("member {id}"), |it| pki::belongs_to(it, id));
    if let Some(traffic) = &config.traffic {
        // A joined member's file may lack these, and then is never replicated as a whole.
        if !traffic.connections.is_empty() {
            checks.shared_settings(&text);
        }
        checks.ports(traffic);
    }
    match own.filter(|own| !is_local(*own)) {
            Some(own) => checks.unchecked.push(format!(
                "the devices, CPUs, groups and data directory of member {id}, because this machine does not have \
                 its address {own}"
            )),
            None => checks.machine(&config),
        }
    Ok(checks.finish(config.warnings.clone(), config))
}

/// Returns the reasons why this machine could not run the member whose file would have this `text`.
/// The faults of the configuration itself, with which a daemon starts, are not among them.
pub(crate) fn machine_faults(path: &Path, text: &str, config: &Config) -> Vec<config::Problem> {
    let mut checks = Preflight::new(path, text, true);
    config.traffic.iter().for_each(|traffic| checks.ports(traffic));
    checks.machine(config);
    let findings = checks.finish(Vec::new(), ()).findings;
    findings.into_iter().filter(|it| it.is_fault).map(|it| it.problem).collect()
}

/// Checks a backend agent's configuration file by loading it and the files that the agent would
/// load at startup, without changing anything.
///
/// # Errors
/// Returns the errors of [`AgentConfig::load`].
pub fn check_agent(path: &Path) -> Result<Checked<AgentConfig>, ConfigError> {
    let text = config::text::read(path)?;
    let config = AgentConfig::of_file(path, &text)?;
    let own = config.gue.as_ref().map(|marks| marks.address);
    let mut checks = Preflight::new(path, &text, own.is_some_and(is_local));
    let files = [&config.ca, &config.certificate, &config.key].map(AsRef::as_ref);
    let name = &config.name;
    checks.certificates(files, &format!("target {}", quoted(&name)), |it| {
        pki::belongs_to_target(it, name)
    });
    checks.interface(["network", "interface"], &config.network.interface);
    if let Some(own) = own {
        checks.address(["gue", "address"], own);
    }
    Ok(checks.finish(config.warnings.clone(), config))
}

/// The names of a configuration file's section and of one option in that section.
type Place = [&'static str; 2];

struct Preflight<'t> {
    dir: &'t Path,
    table: DeTable<'t>,
    problems: Problems<'t>,
    unchecked: Vec<String>,
    /// Whether the configuration file is certainly being checked on the machine that it is meant
    /// for, because this machine has the file's own IP address.
    is_intended_host: bool,
}

impl<'t> Preflight<'t> {
    fn new(path: &'t Path, text: &'t str, is_intended_host: bool) -> Self {
        let table = DeTable::parse(text).map(toml::Spanned::into_inner).unwrap_or_default();
        let dir = path.parent().unwrap_or(Path::new("."));
        Self { dir, table, problems: Problems::of(text), unchecked: Vec::new(), is_intended_host }
    }

    fn finish<T>(self, mut findings: Vec<Warning>, config: T) -> Checked<T> {
        findings.extend(self.problems.into_sorted().unwrap_or_default());
        findings.sort();
        Checked { config, findings, unchecked: self.unchecked }
    }

    /// Records a configuration error at the position of an option or, if the option has its
    /// default, at its section.
    fn fault(&self, [section, option]: Place, what: impl Into<String>, remedy: &str) {
        let section = config::spellings("", section).find_map(|name| self.table.get(name));
        let value = section.and_then(|section| section.get_ref().get(option)).or(section);
        self.problems.fault(
            config::Check::MachineUnfit,
            value.map_or(0, |value| value.span().start),
            what,
            remedy,
        );
    }

    /// Records that this machine lacks a resource that an option names. That is an error only on
    /// the machine that the configuration file is meant for.
    fn lacks(&mut self, place: Place, what: &str, remedy: &str) {
        let [section, option] = place;
        if self.is_intended_host {
            self.fault(place, format!("{section}.{option}: {what}"), remedy);
        } else {
            self.unchecked.push(format!("{section}.{option}, because {what}"));
        }
    }

    fn certificates(
        &mut self,
        files: [&Path; 3],
        holder: &str,
        is_own: impl Fn(&CertificateDer<'_>) -> bool,
    ) {
        const REMEDY: &str = "install the CA certificate, certificate and private key that were issued for this machine";
        let [ca, certificate, key] = files;
        let whole = pki::files::read_all(files, pki::files::read_whole);
        let Err(error) = whole.and_then(|_| Credentials::load(ca, certificate, key)) else {
            if let Err(why) = verify(ca, certificate, is_own) {
                let what = format!(
                    "{} is not a valid certificate for {holder}: {why}",
                    certificate.display()
                );
                self.fault(["cluster", "certificate"], what, REMEDY);
            }
            return;
        };
        let (path, kind) = match &error {
            PkiError::File { path, source } => (path.as_path(), Some(source.kind())),
            PkiError::Content { path, .. } => (path.as_path(), None),
            _ => {
                let what = format!("{} and {}: {error}", certificate.display(), key.display());
                return self.fault(["cluster", "key"], what, REMEDY);
            }
        };
        let absolute = |path: &Path| std::path::absolute(Path::new(".").join(path)).ok();
        let is_beside = absolute(path).zip(absolute(self.dir));
        let is_beside = is_beside.is_some_and(|(path, directory)| path.starts_with(directory));
        let is_elsewhere =
            !self.is_intended_host && !is_beside && !certificate.exists() && !key.exists();
        if kind == Some(ErrorKind::PermissionDenied)
            || kind == Some(ErrorKind::NotFound) && is_elsewhere
        {
            self.unchecked.push(format!("the certificate files of [cluster]: {error}"));
        } else {
            let options = ["ca", "certificate", "key"].into_iter().zip(files);
            let option = options.filter(|(_, file)| *file == path).map(|(option, _)| option).next();
            self.fault(["cluster", option.unwrap_or("ca")], error.to_string(), REMEDY);
        }
    }

    /// Checks that the cluster-wide sections of a configuration file can be converted to the form
    /// that the members replicate, and parsed again from that form.
    fn shared_settings(&self, text: &str) {
        let errors = match Document::parse(text, self.dir) {
            Err(error) => vec![error],
            Ok(document) => match document.excess() {
                Some(excess) => vec![excess],
                None => document.config(document.settings()).err().unwrap_or_default(),
            },
        };
        for error in errors {
            let what = format!("the cluster cannot replicate this configuration: {}", error.what);
            self.problems.fault(config::Check::TooLarge, 0, what, error.remedy);
        }
    }

    fn ports(&self, traffic: &Traffic) {
        let Traffic { outside, inside, local, .. } = traffic;
        if let Some(Err(error)) = Demand::of(traffic).map(|demand| demand.check()) {
            let remedy = "raise memory_mb in [dpdk], or configure fewer NIC queues or descriptors in [outside] and \
                [inside]";
            self.fault(["dpdk", "memory_mb"], error.to_string(), remedy);
        }
        if outside.kernel.is_some() && outside.kernel == inside.kernel {
            let what = "outside.kernel and inside.kernel name the same interface";
            let remedy = "use a different interface name in each section";
            self.fault(["inside", "kernel"], what, remedy);
        }
        if local.as_ref().is_some_and(|it| [&outside.device, &inside.device].contains(&&it.device))
        {
            let what = "local.device is also the device of [outside] or [inside]";
            self.fault(["local", "device"], what, "give [local] its own device");
        }
    }

    fn machine(&mut self, config: &Config) {
        let member = &config.member;
        if let Err(error) = store::expect_member(&member.data_dir, member.id) {
            let remedy = "set data_dir to this member's own directory";
            match &error {
                StoreError::Io { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
                    self.unchecked.push(format!("member.data_dir: {error}"));
                }
                _ => self.lacks(["member", "data_dir"], &error.to_string(), remedy),
            }
        }
        for (option, group) in
            [("socket_group", &member.socket_group), ("read_group", &member.read_group)]
        {
            if let Some((group, Err(error))) = group.as_ref().map(|it| (it, find_group(it))) {
                let what = format!("the group {} cannot be found: {error}", quoted(&group));
                self.lacks(["member", option], &what, "create the group, or correct its name");
            }
        }
        if let Some(second) = config.own_entry().and_then(|own| own.second_address) {
            self.address(["cluster", "member"], second.ip());
        }
        let Some(traffic) = &config.traffic else { return };
        // The member itself gives these addresses to the kernel.
        let made = [&traffic.outside, &traffic.inside].map(|port| port.address.map(IpAddr::from));
        if let Some(listen) =
            traffic.agent_listen_address.filter(|it| !made.contains(&Some(it.ip())))
        {
            self.address(["targets", "listen"], listen.ip());
        }
        self.device(["outside", "device"], &traffic.outside.device);
        if !traffic.has_one_port() {
            self.device(["inside", "device"], &traffic.inside.device);
        }
        let ports = [("outside", &traffic.outside), ("inside", &traffic.inside)];
        for (side, port) in ports.into_iter().take(if traffic.has_one_port() { 1 } else { 2 }) {
            if let Some(address) = port.shared_interface().and(port.address) {
                self.address([side, "address"], address.into());
            }
        }
        traffic.dpdk.devices.iter().for_each(|device| self.device(["dpdk", "devices"], device));
        let workers = usize::from(traffic.outside.queues);
        self.cpus(["dpdk", "cpus"], &traffic.dpdk.cpus, workers);
        for entry in &config.local_shards {
            for (option, device) in
                ["outside_device", "inside_device"].into_iter().zip(&entry.devices)
            {
                self.device(["shard", option], device);
            }
            self.cpus(["shard", "cpus"], &entry.cpus, workers);
        }
        if let Some(what) = cpu::fault().filter(|_| self.is_intended_host) {
            self.problems.fault(config::Check::MachineUnfit, 0, what, cpu::REMEDY);
        }
        if let Some(level) = traffic.dpdk.aead.filter(|level| !level.is_available()) {
            let what = format!(
                "this machine's processor does not support the AES-GCM implementation \"{level}\""
            );
            self.lacks(["dpdk", "aead"], &what, "set aead = \"auto\"");
        }
    }

    fn cpus(&mut self, place: Place, cpus: &[usize], workers: usize) {
        let exists = |cpu: &usize| Path::new(&format!("/sys/devices/system/cpu/cpu{cpu}")).exists();
        if let Some(cpu) = cpus.iter().take(workers).find(|cpu| !exists(cpu)) {
            self.lacks(place, &format!("this machine has no CPU {cpu}"), "`lscpu` lists the CPUs");
        }
    }

    fn device(&mut self, place: Place, text: &str) {
        for part in missing_parts(text) {
            let remedy = match part {
                DevicePart::Interface(_) => "`ip link` lists the interfaces",
                DevicePart::Pci(_) => "`lspci -D` lists the devices",
            };
            self.lacks(place, &format!("this machine has no {part}"), remedy);
        }
    }

    fn interface(&mut self, place: Place, name: &str) {
        if os::interface_mtu(name).is_err() {
            let what = format!("this machine has no interface {}", quoted(&name));
            self.lacks(place, &what, "`ip link` lists the interfaces");
        }
    }

    fn address(&mut self, place: Place, address: IpAddr) {
        if !is_local(address) {
            let what = format!("this machine does not have the address {address}");
            self.lacks(place, &what, "add the address to an interface, or correct the address");
        }
    }
}

/// A part of the machine that a DPDK device is built on.
#[derive(Debug)]
pub(crate) enum DevicePart {
    Interface(String),
    Pci(String),
}

impl std::fmt::Display for DevicePart {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Interface(name) => write!(formatter, "interface {}", quoted(&name)),
            Self::Pci(address) => write!(formatter, "PCI device {address}"),
        }
    }
}

/// Returns the parts of a configured device that this machine does not have.
pub(crate) fn missing_parts(device: &str) -> Vec<DevicePart> {
    let Ok(device) = device.parse::<Device>() else {
        let missing = os::interface_mtu(device).err();
        return missing.map(|_| DevicePart::Interface(device.to_owned())).into_iter().collect();
    };
    // These drivers use an existing interface. Others create the one that `iface` names.
    let uses = ["net_af_packet", "net_af_xdp"].iter().any(|it| device.port_name().starts_with(it));
    let interface = device.interface().filter(|name| uses && os::interface_mtu(name).is_err());
    // A port that is named without a PCI address may be one that `dpdk.devices` creates.
    let nics = device.nics().filter(|nic| nic.matches(':').count() == 2);
    let nics = nics.filter(|nic| !Path::new("/sys/bus/pci/devices").join(nic).exists());
    let interface = interface.map(|name| DevicePart::Interface(name.to_owned()));
    interface.into_iter().chain(nics.map(DevicePart::Pci)).collect()
}

/// Returns whether this machine can listen on an address.
fn is_local(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Checks that a TLS peer would accept a certificate in the file as belonging to this member or
/// target. Startup does not check this, but every connection to the program would fail.
fn verify(
    ca: &Path,
    certificate: &Path,
    is_own: impl Fn(&CertificateDer<'_>) -> bool,
) -> Result<(), String> {
    let read = |path| {
        let pem = pki::files::read(path, ItemKind::Certificates).map_err(|it| it.to_string())?;
        Ok::<Vec<_>, String>(
            CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect(),
        )
    };
    let (anchors, certificates) = (read(ca)?, read(certificate)?);
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(anchors);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let verifier = verifier.build().map_err(|error| error.to_string())?;
    let mut why = "the certificate was issued for another member or target".to_owned();
    for certificate in certificates.iter().filter(|certificate| is_own(certificate)) {
        match verifier.verify_client_cert(certificate, &[], UnixTime::now()) {
            Ok(_) => return Ok(()),
            Err(error) => {
                why = format!("verification against the CA in {} failed ({error})", ca.display())
            }
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests;
