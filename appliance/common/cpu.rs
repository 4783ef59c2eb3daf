//! What the CPU offers to the daemon.

use std::fs;
use std::path::Path;

/// The fix for a CPU that lacks instructions.
pub(crate) const REMEDY: &str =
    "set the virtual machine's CPU type to `host` and power it off and on, or use a newer CPU";

/// Returns the reason why DPDK cannot run on this CPU, if it cannot. The daemon would die before `main`.
#[cfg(target_arch = "x86_64")]
pub(crate) fn fault() -> Option<String> {
    use std::arch::is_x86_feature_detected;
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

/// Returns the reason why DPDK cannot run on this CPU, if it cannot.
#[cfg(target_arch = "aarch64")]
pub(crate) fn fault() -> Option<String> {
    (!std::arch::is_aarch64_feature_detected!("crc"))
        .then(|| "holdfastd needs the CRC32 instructions, which this CPU lacks".to_owned())
}

/// Returns whether the machine is known to be physical. Only x86 processors say so.
pub(crate) fn is_physical(root: &Path) -> bool {
    let cpuinfo = fs::read_to_string(root.join("proc/cpuinfo")).unwrap_or_default();
    let flags = cpuinfo.lines().find(|line| line.starts_with("flags"));
    flags.is_some_and(|flags| flags.split_whitespace().all(|flag| flag != "hypervisor"))
        && !root.join("sys/hypervisor/type").exists()
}

/// Says why ciphers are slow on a CPU that lacks the `missing` instructions, if they are. A physical
/// CPU gets no advice about AVX2, without which AES-GCM is still fast.
pub(crate) fn slow_ciphers(root: &Path, missing: &[&str]) -> Option<String> {
    let (names, slows_gcm) = (missing.join(" and "), missing.iter().any(|it| *it != "AVX2"));
    let slow = if slows_gcm { "encryption is" } else { "ChaCha20-Poly1305 and AES-CBC are" };
    let cause = if is_physical(root) || !cfg!(target_arch = "x86_64") {
        slows_gcm.then(|| format!("this CPU lacks {names}"))?
    } else {
        missing.first().map(|_| format!("this CPU lacks {names}, which the hypervisor may hide"))?
    };
    Some(format!("{cause}, so {slow} several times slower"))
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_instructions_that_a_hypervisor_may_hide() {
        let advice = |flags: &str, missing: &[&str]| {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("proc")).unwrap();
            fs::write(root.path().join("proc/cpuinfo"), format!("flags : {flags}\n")).unwrap();
            slow_ciphers(root.path(), missing).unwrap_or_default()
        };
        assert_eq!(
            advice("aes hypervisor", &["PCLMULQDQ", "AVX2"]),
            "this CPU lacks PCLMULQDQ and AVX2, which the hypervisor may hide, so encryption is several times slower"
        );
        assert!(advice("aes hypervisor", &["AVX2"]).contains("so ChaCha20-Poly1305 and AES-CBC"));
        assert!(advice("sse2", &["AES-NI"]).starts_with("this CPU lacks AES-NI, so encryption"));
        assert_eq!([advice("aes", &["AVX2"]), advice("aes hypervisor", &[])], ["", ""]);
    }
}
