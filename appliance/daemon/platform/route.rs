//! Kernel routes for the common addresses (cluster VIPs), installed while this member is the owner
//! so that a routing daemon can advertise them (`redistribute kernel`).
//!
//! ```text
//!   ownership_taken, epoch --> thread --netlink--> 198.51.100.100/32 dev hfoutside
//!                                                  metric 2^24-1 - epoch
//!   ten minutes later -------> thread --netlink--> the same with metric 2^24-1
//!   ownership_lost ----------> thread --netlink--> gone
//! ```
//!
//! The metric becomes BGP's MED, so that the route of a later owner beats that of an owner that
//! crashed and cannot withdraw its own. The metric has 24 bits and epochs follow the clock's
//! seconds, so a metric that depends on the epoch alone wraps every 194 days. An owner therefore
//! keeps its low metric only until its predecessor's route has expired, and then changes to the
//! worst metric. Any successor beats that, whatever its epoch and its release.
//!
//! Routes are changed in a separate thread, because a netlink request can take longer than a lease
//! lasts.
//!
//! Another thread repeats the notification of the interface's own address during its first minute.
//! FRR before 9.0 reads link and address notifications in different threads, and drops an address
//! that overtakes its new interface (FRRouting/frr#13288). Without a repetition, FRR would never
//! open the member's BGP session.
//!
//! That thread also restores the address if another program removes it, as network managers do when
//! they restart. The kernel drops an interface's routes with its last address, so the routes are
//! restored too.

use crate::common::log;
use holdfast_cluster::Epoch;
use holdfast_netdev::netlink::{CREATE_IF_MISSING, CREATE_OR_REPLACE, exchange, message};
use rustix::net::AddressFamily;
use rustix::net::netdevice::name_to_index;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use std::{io, thread};

/// The highest metric that routing daemons pass on. FRR reserves the most significant byte.
const METRIC_MAX: u32 = (1 << 24) - 1;

/// The time after a failover by which a crashed owner's BGP route is gone even without BFD: longer
/// than FRR's default hold time (180 s) and stale-path time (360 s) together.
const SETTLING_TIME: Duration = Duration::from_secs(600);

/// The times after the TAP interface's creation at which the netlink notification of its IP address
/// is repeated.
const REPEATS_MS: [u64; 8] = [500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000];

/// The longest time between two checks that the kernel's TAP interface still has its IP address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Message types and constants of `linux/rtnetlink.h` and `linux/if_addr.h`.
const NEW_ADDRESS: u16 = 20;
const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;
const MAIN_TABLE: u8 = 254;
const RTPROT_BOOT: u8 = 3;
const SCOPE_LINK: u8 = 253;
const UNICAST: u8 = 1;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_PRIORITY: u16 = 6;
const LOCAL_ADDRESS: u16 = 2;

/// A handle to the threads that keep kernel routes for the virtual IP addresses that move to the
/// active node.
#[derive(Debug)]
pub(crate) struct RouteKeeper {
    commands: Sender<RouteCommand>,
    /// A guard whose drop ends the thread that maintains the TAP interface's IP address, and then
    /// the thread that maintains the kernel routes to the cluster VIPs.
    _alive: Sender<()>,
}

/// A request to the thread that installs and removes the kernel routes of the cluster VIPs.
#[derive(Debug, Clone, Copy)]
enum RouteCommand {
    /// Install the routes to the cluster VIPs for this ownership epoch, or remove them if there is
    /// no epoch.
    Own(Option<Epoch>),
    /// Install the routes to the cluster VIPs again, because the kernel may have dropped them.
    Restore,
}

impl RouteKeeper {
    /// Starts the threads that maintain the kernel routes to the cluster VIPs (`moving`) on a new
    /// interface, and that interface's `own` address, given with its prefix length.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub(crate) fn start(
        moving: Vec<Ipv4Addr>,
        interface: String,
        own: (Ipv4Addr, u8),
    ) -> io::Result<Self> {
        let (commands, received) = channel();
        let (alive, keeper) = channel();
        let (name, routes) = (interface.clone(), commands.clone());
        thread::Builder::new()
            .name("holdfast-address".into())
            .spawn(move || maintain_address(&name, own, &keeper, &routes))?;
        let body = move || {
            maintain_routes(&received, SETTLING_TIME, |message_type, metric| {
                for to in &moving {
                    if let Err(error) =
                        change(&interface, |index| request(message_type, *to, index, metric))
                    {
                        log::error!(event = "route", common = %to, interface, %error, "cannot update the kernel \
                            route for the common address");
                    }
                }
            });
        };
        thread::Builder::new().name("holdfast-route".into()).spawn(body)?;
        Ok(Self { commands, _alive: alive })
    }

    /// Installs the kernel routes to the cluster VIPs for the ownership `epoch`, or removes them if
    /// `epoch` is `None`. Never blocks.
    pub(crate) fn set(&self, epoch: Option<Epoch>) {
        // The send fails only if the route thread has ended.
        let _sent = self.commands.send(RouteCommand::Own(epoch));
    }
}

/// Restores the TAP interface's IP address whenever it is missing, and repeats its netlink
/// notification during the first minute.
fn maintain_address(
    interface: &str,
    own: (Ipv4Addr, u8),
    keeper: &Receiver<()>,
    routes: &Sender<RouteCommand>,
) {
    let add = |flags| change(interface, |index| address_request(own, index, flags));
    let mut has_failed = false;
    run_periodically(keeper, ADDRESS_CHECK_INTERVAL, |is_repeat_due| {
        // Binding a socket would not show a missing address on hosts with `ip_nonlocal_bind`.
        let outcome = match add(CREATE_IF_MISSING) {
            Ok(()) => {
                log::warn!(
                    event = "route",
                    interface,
                    "another program removed the address of interface {interface}; Holdfast has restored the address"
                );
                // Without the route thread there are no routes to restore.
                let _sent = routes.send(RouteCommand::Restore);
                Ok(())
            }
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Err(_) if is_repeat_due => add(CREATE_OR_REPLACE),
            Err(_) => Ok(()),
        };
        let had_failed = std::mem::replace(&mut has_failed, outcome.is_err());
        if !had_failed && let Err(error) = outcome {
            log::warn!(event = "route", interface, %error, "cannot verify or restore the address of interface \
                {interface}");
        }
    });
}

/// Calls `act(false)` after each `pause` and `act(true)` at the times in [`REPEATS_MS`], until the
/// sender of the `keeper` channel is dropped.
fn run_periodically(keeper: &Receiver<()>, pause: Duration, mut act: impl FnMut(bool)) {
    let created = Instant::now();
    let mut repeats = REPEATS_MS.into_iter().map(Duration::from_millis).peekable();
    loop {
        let wait = repeats.peek().map_or(pause, |at| at.saturating_sub(created.elapsed()));
        if keeper.recv_timeout(wait.min(pause)) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
        act(repeats.next_if(|at| *at <= created.elapsed()).is_some());
    }
}

/// Installs and removes the kernel routes as this member gains and loses the ownership, until the
/// controller ends. `apply` adds or deletes the routes with a metric.
fn maintain_routes(
    commands: &Receiver<RouteCommand>,
    settling_time: Duration,
    mut apply: impl FnMut(u16, u32),
) {
    let mut installed = None;
    loop {
        let wanted = match commands.recv_timeout(settling_time) {
            Ok(RouteCommand::Own(epoch)) => epoch.map(metric),
            Ok(RouteCommand::Restore) => installed,
            Err(RecvTimeoutError::Timeout) if installed.is_some_and(|it| it != METRIC_MAX) => {
                Some(METRIC_MAX)
            }
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        // Add the new route first, so that an owner is never without a route.
        if let Some(metric) = wanted {
            apply(NEW_ROUTE, metric);
        }
        if let Some(metric) = installed.filter(|it| Some(*it) != wanted) {
            apply(DELETE_ROUTE, metric);
        }
        installed = wanted;
    }
}

/// Returns the metric of a new owner's routes to the cluster VIPs. It decreases with each change of
/// owner (epoch), as in earlier releases, and is always below the metric to which an owner switches
/// once its predecessor's routes have expired.
fn metric(epoch: Epoch) -> u32 {
    METRIC_MAX - ((epoch.0 & u64::from(METRIC_MAX)) as u32).max(1)
}

/// Sends the kernel the rtnetlink message that `request` builds from the interface's index.
fn change(interface: &str, request: impl FnOnce(u32) -> Vec<u8>) -> io::Result<()> {
    let index = name_to_index(UnixDatagram::unbound()?, interface)?;
    exchange(&request(index)).map(drop)
}

/// Builds an rtnetlink message that adds or deletes a host route.
fn request(message_type: u16, to: Ipv4Addr, index: u32, metric: u32) -> Vec<u8> {
    let family = AddressFamily::INET.as_raw() as u8;
    let route = [family, 32, 0, 0, MAIN_TABLE, RTPROT_BOOT, SCOPE_LINK, UNICAST, 0, 0, 0, 0];
    let attributes = [
        (RTA_DST, &to.octets()[..]),
        (RTA_OIF, &index.to_ne_bytes()),
        (RTA_PRIORITY, &metric.to_ne_bytes()),
    ];
    let flags = if message_type == DELETE_ROUTE { 0 } else { CREATE_OR_REPLACE };
    message(message_type, flags, &route, &attributes)
}

/// Builds an rtnetlink message that adds an IP address to an interface. If it replaces the address
/// by itself, the kernel only notifies its listeners.
fn address_request((address, prefix_length): (Ipv4Addr, u8), index: u32, flags: u16) -> Vec<u8> {
    let head = [[AddressFamily::INET.as_raw() as u8, prefix_length, 0, 0], index.to_ne_bytes()];
    message(NEW_ADDRESS, flags, head.as_flattened(), &[(LOCAL_ADDRESS, &address.octets())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vip_route_of_a_later_active_node_has_a_lower_metric() {
        let epoch = 1_790_000_000;
        assert!(metric(Epoch(epoch + 1)) < metric(Epoch(epoch)));
        assert!((0..1 << 25).step_by(4_097).all(|epoch| metric(Epoch(epoch)) <= METRIC_MAX));
    }

    #[test]
    fn vip_route_metric_of_a_new_active_node_beats_the_previous_one_even_when_it_wraps() {
        let wrap = 107 << 24;
        let (commands, taken) = channel();
        let (applied, changes) = channel();
        commands.send(RouteCommand::Own(Some(Epoch(wrap - 6)))).unwrap();
        let apply = move |command, metric| applied.send((command, metric)).unwrap();
        let keeper =
            thread::spawn(move || maintain_routes(&taken, Duration::from_millis(1), apply));
        let next = || changes.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_eq!(next(), (NEW_ROUTE, 5), "the metric of earlier releases");
        let (command, settled) = next();
        assert_eq!((command, next()), (NEW_ROUTE, (DELETE_ROUTE, 5)));
        for later in [wrap - 5, wrap - 1, wrap, wrap + 1, wrap + 86_400, 2 * wrap] {
            assert!(metric(Epoch(later)) < settled, "{later}");
        }
        commands.send(RouteCommand::Restore).unwrap();
        assert_eq!(next(), (NEW_ROUTE, settled));
        commands.send(RouteCommand::Own(None)).unwrap();
        // A standby has no route to restore.
        commands.send(RouteCommand::Restore).unwrap();
        assert_eq!(next(), (DELETE_ROUTE, settled));
        drop(commands);
        keeper.join().unwrap();
        assert!(changes.try_recv().is_err());
    }

    #[test]
    fn tap_interface_address_is_checked_periodically_until_route_maintenance_stops() {
        let (alive, keeper) = channel();
        let (mut alive, mut checks) = (Some(alive), 0);
        run_periodically(&keeper, Duration::ZERO, |_| {
            checks += 1;
            if checks == 2 * REPEATS_MS.len() {
                drop(alive.take());
            }
        });
        assert_eq!(checks, 2 * REPEATS_MS.len());
    }

    #[test]
    fn route_request_has_the_rtnetlink_layout() {
        let message = request(NEW_ROUTE, Ipv4Addr::new(198, 51, 100, 7), 3, 5);
        assert_eq!(message.len(), 16 + 12 + 3 * 8);
        assert_eq!(message[..4], 52_u32.to_ne_bytes());
        assert_eq!(message[32..36], [198, 51, 100, 7]);
        assert_eq!(message[40..44], 3_u32.to_ne_bytes());
        assert_eq!(message[48..], 5_u32.to_ne_bytes());
    }
}
