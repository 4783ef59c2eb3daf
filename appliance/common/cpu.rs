//! Checks the CPU for the daemon, which would die while its DPDK libraries load.

use std::arch::is_x86_feature_detected;

/// The fix for a CPU that lacks instructions.
pub(crate) const REMEDY: &str =
    "set the virtual machine's CPU type to `host` and power it off and on, or use a newer CPU";

/// Returns the reason why DPDK cannot run on this CPU, if it cannot.
pub(crate) fn fault() -> Option<String> {
    let needed = [
        ("SSE3", is_x86_feature_detected!("sse3")),
        ("SSSE3", is_x86_feature_detected!("ssse3")),
        ("SSE4.1", is_x86_feature_detected!("sse4.1")),
        ("SSE4.2", is_x86_feature_detected!("sse4.2")),
        ("POPCNT", is_x86_feature_detected!("popcnt")),
        ("CMPXCHG16B", is_x86_feature_detected!("cmpxchg16b")),
    ];
    let missing: Vec<_> = needed.iter().filter(|it| !it.1).map(|it| it.0).collect();
    (!missing.is_empty()).then(|| {
        format!("holdfastd needs an x86-64-v2 CPU, but this CPU lacks {}", missing.join(", "))
    })
}
