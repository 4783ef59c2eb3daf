//! The daemon for a witness. It never names the code that starts workers, so the linker leaves out
//! the packet path and DPDK.

fn main() {
    holdfast::daemon::program::main(None)
}
