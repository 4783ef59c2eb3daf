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
//!
//! If the metric wraps at a failover while the failed owner still had its low metric, routers
//! prefer that owner's route until BFD removes it.

use crate::common::log;
use holdfast_cluster::Epoch;
use holdfast_netdev::netlink::{Route, add_address, index_of};
use std::net::Ipv4Addr;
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
            maintain_routes(&received, SETTLING_TIME, |is_wanted, metric| {
                for to in &moving {
                    if let Err(error) = index_of(&interface)
                        .and_then(|index| Route::to_host(*to, index, metric).set(is_wanted))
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
    let add = |may_exist| add_address(interface, own, may_exist);
    let mut has_failed = false;
    run_periodically(keeper, ADDRESS_CHECK_INTERVAL, |is_repeat_due| {
        // Binding a socket would not show a missing address on hosts with `ip_nonlocal_bind`.
        let outcome = match add(false) {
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
            Err(_) if is_repeat_due => add(true),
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
/// controller ends. `apply` is told whether the routes with a metric are wanted.
fn maintain_routes(
    commands: &Receiver<RouteCommand>,
    settling_time: Duration,
    mut apply: impl FnMut(bool, u32),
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
            apply(true, metric);
        }
        if let Some(metric) = installed.filter(|it| Some(*it) != wanted) {
            apply(false, metric);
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
        assert_eq!(next(), (true, 5), "the metric of earlier releases");
        let (command, settled) = next();
        assert_eq!((command, next()), (true, (false, 5)));
        for later in [wrap - 5, wrap - 1, wrap, wrap + 1, wrap + 86_400, 2 * wrap] {
            assert!(metric(Epoch(later)) < settled, "{later}");
        }
        commands.send(RouteCommand::Restore).unwrap();
        assert_eq!(next(), (true, settled));
        commands.send(RouteCommand::Own(None)).unwrap();
        // A standby has no route to restore.
        commands.send(RouteCommand::Restore).unwrap();
        assert_eq!(next(), (false, settled));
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
}
