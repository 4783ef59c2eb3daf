//! The baseline of the cluster benchmark: the daemon's worker without a controller, a lease that
//! ends, or a limit on its sequence numbers. The benchmark starts it as `holdfast-bare-worker
//! SA_FILE MEMORY_MB BUFFERS`.
#![allow(clippy::print_stdout, reason = "the harness waits for a line")]

#[path = "../support/boot_time.rs"]
mod boot_time;

use boot_time::now;
use holdfast_crypto::{AeadAlgorithm, Engine};
use holdfast_datapath::{SaRef, Tables, Worker, WorkerCommand, WorkerLimits, WorkerParts};
use holdfast_dpdk_wrap::{
    Device, Eal, EalConfig, Mempool, MempoolOptions, Port, PortOptions, RegisteredThread,
};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, FULL_SIZE_KEY_PAIRS_MAX, InboundSa, Mode, OutboundSa, SaKey,
    SaSlot, Selectors, SequenceRange, Spd, Spi, TrafficSelector,
};
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_packet::{MacAddr, Nanos, Port as _};
use holdfast_testbed::swarm::{SWARM, SWARM_MAC};
use holdfast_testbed::topology::{COMMON, INSIDE, target_address, target_mac};
use std::error::Error;
use std::net::Ipv4Addr;
use std::sync::Arc;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const LAST_NUMBER: u64 = 1 << 60;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [sa_file, memory_mb, buffers] = &arguments[..] else {
        return Err("./perf/run cluster starts this program".into());
    };
    let sas =
        std::fs::read_to_string(sa_file)?.lines().map(parse_sa).collect::<Result<Vec<_>>>()?;
    let devices: Vec<Device> =
        vec!["net_af_packet0,iface=outside".parse()?, "net_af_packet1,iface=inside".parse()?];
    let eal = Eal::start(&EalConfig {
        memory_mb: memory_mb.parse()?,
        ..EalConfig::new(devices.clone(), "bare")
    })?;
    let options = MempoolOptions { buffers: buffers.parse()?, ..MempoolOptions::default() };
    let pool = Mempool::new(eal, "packets", &options)?;
    let open =
        |device: &Device| Port::open(eal, device.port_name())?.start(&PortOptions::default(), pool);
    let ((_outside, mut outside), (_inside, mut inside)) = (open(&devices[0])?, open(&devices[1])?);
    let (outside, inside) = (outside.remove(0), inside.remove(0));
    let _thread = RegisteredThread::register(eal)?;

    let first = sas.first().ok_or("the file lists no SA")?;
    let target = (target_address(1), MacAddr(target_mac(1)));
    let mut tables = Tables::single_tunnel(
        first,
        outside.mac(),
        (INSIDE, inside.mac()),
        MacAddr(SWARM_MAC),
        target,
    );
    tables.spd = Spd::new();
    for (index, sa) in sas.iter().enumerate() {
        tables.spd.insert(sa.selectors.clone(), SaRef { worker: 0, slot: SaSlot::first_at(index) });
    }
    let (mut parts, mut controls) =
        WorkerParts::single_worker(outside, inside, Box::new(Engine), WorkerLimits::default());
    parts.clock = now;
    controls.lease.set(Nanos::MAX);
    controls.publisher.publish(Arc::new(tables));
    let mut worker = Worker::new(parts);
    let mut poll = || {
        let polled = worker.poll(worker.sent_at().unwrap_or_else(now));
        if polled.events_pushed || polled.punts_pushed {
            while controls.events.pop().is_some() {}
        }
    };
    for mut command in sas.iter().enumerate().flat_map(installation) {
        while let Err(refused) = controls.commands.push(command) {
            command = refused;
            poll();
        }
    }
    while !controls.commands.is_empty() {
        poll();
    }
    println!("ready");
    loop {
        poll();
    }
}

/// Parses the SPI, key and salt of the inbound and of the outbound SA, and the peer's inner
/// address, all in decimal.
fn parse_sa(line: &str) -> Result<ChildSaParameters> {
    let numbers = line.split(' ').map(str::parse).collect::<std::result::Result<Vec<u128>, _>>()?;
    let [spi_in, key_in, salt_in, spi_out, key_out, salt_out, host] = numbers[..] else {
        return Err("an SA must have seven fields".into());
    };
    let key = |key: u128, salt: u128| {
        SaKey::new(
            AeadAlgorithm::Aes128Gcm16,
            &[&key.to_be_bytes()[..], &(salt as u32).to_be_bytes()].concat(),
        )
    };
    let host = TrafficSelector::host(Ipv4Addr::from_bits(host as u32));
    Ok(ChildSaParameters {
        inbound_spi: Spi::new(spi_in as u32)?,
        outbound_spi: Spi::new(spi_out as u32)?,
        inbound_key: key(key_in, salt_in)?,
        outbound_key: key(key_out, salt_out)?,
        esn: true,
        window_packets: 1_024,
        local: COMMON.into(),
        remote: SWARM.into(),
        encapsulation: Encapsulation::Udp {
            local_port: PORT_NAT_TRAVERSAL,
            remote_port: PORT_NAT_TRAVERSAL,
        },
        mode: Mode::Tunnel,
        selectors: Selectors { local: vec![TrafficSelector::host(COMMON)], remote: vec![host] },
        connection: "swarm".to_owned(),
    })
}

/// Returns the worker commands that install an inbound and an outbound SA. Once there are many SAs,
/// their expanded keys are compacted to half the size, as on a real cluster member.
fn installation((index, sa): (usize, &ChildSaParameters)) -> [WorkerCommand; 2] {
    let mut inbound = Box::new(InboundSa::new(sa, 0, LAST_NUMBER));
    let mut outbound = Box::new(OutboundSa::new(sa, SequenceRange::new(1, LAST_NUMBER)));
    inbound.set_slot(SaSlot::first_at(index));
    outbound.set_slot(SaSlot::first_at(index));
    if index >= FULL_SIZE_KEY_PAIRS_MAX {
        inbound.compact_key();
        outbound.compact_key();
    }
    [
        WorkerCommand::InstallInbound(inbound),
        WorkerCommand::InstallOutbound { id: sa.inbound_spi, sa: outbound },
    ]
}
