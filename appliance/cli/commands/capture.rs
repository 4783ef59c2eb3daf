//! `holdfast capture`: writes a cluster member's packets as pcapng.
//!
//! ```text
//!   member --page of packets--> blocks --whole pages--> file or standard output
//! ```
//!
//! The file stays readable however the capture ends: a partly written page is truncated, and the
//! final statistics blocks record how many packets were missed.

mod filter;
mod pcapng;
mod sink;

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::lists::Screen;
use crate::cli::request::DaemonClient;
use crate::common::plural::counted;
use crate::common::programs::examples;
use clap::{ArgAction, Args, ValueEnum};
use holdfast_api::{
    CaptureInterface, CaptureNextRequest, CapturePage, CaptureRequest, FailureCode, RequestKind,
    ResponseKind,
};
use pcap_file::pcapng::{PcapNgWriteError, PcapNgWriter};
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use sink::Sink;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The pause between two requests to the daemon for captured packets. It is skipped if the daemon
/// has more packets waiting.
const PAUSE: Duration = Duration::from_millis(20);

const HELP: &str = concat!(
    "\
Filters:
  host ADDRESS[/LENGTH]   an IP address or network
  port NUMBER             a TCP or UDP port
  tcp udp icmp esp arp    a protocol by name
  proto NUMBER            an IP protocol by number
  spi SPI                 an SPI in hex
  reason DROP_REASON      a name from: holdfast drop-reasons --all

",
    examples![
        "holdfast capture --drops --write drops.pcapng",
        "holdfast capture --side inside --filter host 10.213.0.5 port 443 --write - | tshark -r -",
        "holdfast capture --filter reason replayed --count 10 --write replayed.pcapng",
    ]
);

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct CaptureArguments {
    /// Capture on this port only. By default, both ports are captured.
    #[arg(long, value_enum)]
    side: Option<SideName>,
    /// Capture only packets that match all of these filter terms, such as
    /// `host 10.77.0.5 port 443`.
    #[arg(long, value_name = "WORDS", num_args = 1.., action = ArgAction::Append)]
    filter: Vec<String>,
    /// Capture only dropped packets.
    #[arg(long)]
    drops: bool,
    /// Stop after this many packets.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop after this many seconds.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Keep at most this many bytes of each packet. By default, whole Ethernet frames are kept.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(14..))]
    snap_len: Option<u32>,
    /// The pcapng file to write. Use `-` for standard output.
    #[arg(long, value_name = "FILE")]
    write: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SideName {
    Outside,
    Inside,
}

impl CaptureArguments {
    fn request(&self) -> Result<CaptureRequest, Fault> {
        let filtered = filter::parse(&self.filter.join(" ")).map_err(|message| {
            Fault::usage(message, "see `holdfast capture --help` for the filter syntax")
        })?;
        let side = self.side.map_or("", |side| match side {
            SideName::Outside => "outside",
            SideName::Inside => "inside",
        });
        Ok(CaptureRequest {
            side: side.to_owned(),
            dropped: self.drops || filtered.dropped,
            snap_len: self.snap_len.unwrap_or(0),
            ..filtered
        })
    }
}

/// The reason why a packet capture ended.
#[derive(Debug)]
enum End {
    /// The capture reached its packet count or time limit, or a signal arrived.
    Wanted,
    /// The packet capture ended because the program that reads its output closed the pipe.
    Closed,
    /// The packet capture ended because its output could not be written.
    Unwritable(io::Error),
    /// The packet capture ended because a request to the daemon failed.
    Broken(Fault),
}

/// Captures packets until a limit, a signal or an error ends the capture. Changes of ownership are
/// reported to standard error.
pub(super) fn run(socket: &Path, arguments: &CaptureArguments, screen: &mut Screen<'_>) -> Outcome {
    let (out, stderr, json) = (&mut *screen.out, &mut *screen.stderr, screen.json);
    let takes_output = arguments.write == "-";
    if takes_output && json {
        return Err(Fault::usage(
            "--write - and --json cannot be combined, because both use standard output",
            "give a file with --write, or omit --json",
        ));
    }
    let request = arguments.request()?;
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop)).map_err(|error| {
            Fault::failure(format_args!("cannot install a signal handler: {error}"), "try again")
        })?;
    }
    let mut member = DaemonClient::connect(socket)?;
    let page = expect_page(member.ask(RequestKind::Capture(request))?)?;
    let sink =
        if takes_output { Sink::Output(out) } else { Sink::file(Path::new(&arguments.write))? };
    let mut recording = Recording::begin(sink, arguments.count, &page)?;
    let deadline = arguments.seconds.map(|s| Instant::now() + Duration::from_secs(s));
    let ended =
        || stop.load(Ordering::Relaxed) || deadline.is_some_and(|end| Instant::now() >= end);
    let end = recording.follow(&mut member, page, ended, stderr);
    let answer = recording.finish(end, &arguments.write)?;
    Ok(if takes_output { answer.into_note() } else { answer })
}

fn unencodable(error: PcapNgWriteError) -> Fault {
    Fault::failure(format_args!("cannot encode the capture: {error}"), "start the capture again")
}

fn expect_page(answer: ResponseKind) -> Result<CapturePage, Fault> {
    match answer {
        ResponseKind::Capture(page) => Ok(page),
        _ => Err(crate::cli::request::unexpected_response()),
    }
}

/// The state of a packet capture that is being written as pcapng.
struct Recording<'a> {
    sink: Sink<'a>,
    /// The blocks that have not been passed to the sink.
    blocks: PcapNgWriter<Vec<u8>>,
    started_unix_ns: u64,
    ended_unix_ns: u64,
    interfaces: Vec<CaptureInterface>,
    /// The number of captured packets written to the pcapng output for each interface.
    written: Vec<u64>,
    /// The number of packets left to capture until `--count` is reached.
    left: u64,
    owner: bool,
    /// A pcapng comment to attach to the next captured packet.
    remark: Option<&'static str>,
}

impl<'a> Recording<'a> {
    fn begin(sink: Sink<'a>, count: Option<u64>, page: &CapturePage) -> Result<Self, Fault> {
        Ok(Self {
            sink,
            blocks: pcapng::begin(page).map_err(unencodable)?,
            started_unix_ns: page.now_unix_ns,
            ended_unix_ns: page.now_unix_ns,
            interfaces: page.interfaces.clone(),
            written: vec![0; page.interfaces.len()],
            left: count.unwrap_or(u64::MAX),
            owner: page.owner,
            remark: None,
        })
    }

    /// Fetches batches of captured packets from the daemon and writes them until `ended` returns
    /// true, the count is reached or an error occurs.
    fn follow(
        &mut self,
        member: &mut DaemonClient<'_>,
        mut page: CapturePage,
        ended: impl Fn() -> bool,
        stderr: &mut dyn Write,
    ) -> End {
        loop {
            // The page that was already fetched is still written.
            let last = ended();
            self.note_owner(page.owner, stderr);
            if let Err(error) = self.add(&page) {
                return End::Broken(unencodable(error));
            }
            match self.sink.write(&std::mem::take(self.blocks.get_mut())) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return End::Closed,
                Err(error) => return End::Unwritable(error),
                Ok(()) if last || self.left == 0 => return End::Wanted,
                Ok(()) => {}
            }
            if !page.more {
                thread::sleep(PAUSE);
            }
            let next = member.ask(RequestKind::CaptureNext(CaptureNextRequest {}));
            page = match next.and_then(expect_page) {
                Ok(page) => page,
                Err(fault) => return End::Broken(fault),
            };
        }
    }

    fn add(&mut self, page: &CapturePage) -> Result<(), PcapNgWriteError> {
        self.interfaces.clone_from(&page.interfaces);
        self.ended_unix_ns = page.now_unix_ns;
        for packet in &page.packets {
            let place = usize::try_from(packet.interface).unwrap_or(usize::MAX);
            let Some(written) = self.written.get_mut(place).filter(|_| self.left > 0) else {
                continue;
            };
            self.blocks.write_pcapng_block(pcapng::packet(packet, self.remark.take()))?;
            *written = written.saturating_add(1);
            self.left = self.left.saturating_sub(1);
        }
        Ok(())
    }

    fn note_owner(&mut self, owner: bool, stderr: &mut dyn Write) {
        if std::mem::replace(&mut self.owner, owner) == owner {
            return;
        }
        let remark = if owner {
            "this member became the owner"
        } else {
            "this member is no longer the owner"
        };
        self.remark = Some(remark);
        let _closed = writeln!(stderr, "holdfast: {remark}; the capture continues");
    }

    /// Writes the pcapng statistics blocks at the end of a packet capture, and returns the summary
    /// for the operator.
    fn finish(mut self, end: End, file: &str) -> Outcome {
        for ((at, interface), written) in (0..).zip(&self.interfaces).zip(&self.written) {
            let period = [self.started_unix_ns, self.ended_unix_ns];
            let block = pcapng::statistics(at, interface, *written, period);
            self.blocks.write_pcapng_block(block).map_err(unencodable)?;
        }
        let end = match (end, self.sink.write(&std::mem::take(self.blocks.get_mut()))) {
            (End::Wanted, Err(it)) if it.kind() != ErrorKind::BrokenPipe => End::Unwritable(it),
            (end, _) => end,
        };
        let packets: u64 = self.written.iter().sum();
        let place = if file == "-" { "standard output" } else { file };
        match end {
            End::Wanted | End::Closed => self.summary(packets, file, place),
            End::Unwritable(error) => Err(Fault::of(
                FailureCode::FileAccess,
                format_args!("cannot write to {place}: {error}"),
                format!(
                    "free some disk space; the capture file is incomplete but readable, and contains at most {}",
                    counted(packets, "packet")
                ),
            )),
            End::Broken(fault) => Err(Fault {
                message: format!(
                    "{}; wrote {} to {place}",
                    fault.message,
                    counted(packets, "packet")
                ),
                ..fault
            }),
        }
    }

    fn summary(&self, packets: u64, file: &str, place: &str) -> Outcome {
        let missed: u64 = self.interfaces.iter().map(|interface| interface.missed).sum();
        let value = json!({
            "file": file,
            "packets": packets,
            "missed": missed,
            "interfaces": self.interfaces,
        });
        let text = format!("Wrote {} to {place}", counted(packets, "packet"));
        let mut answer = Answer::new(text, &value)?;
        if missed > 0 {
            answer.notes.push(format!(
                "the capture missed {} because the packet rate was too high; use a narrower --filter",
                counted(missed, "packet")
            ));
        }
        Ok(answer)
    }
}
