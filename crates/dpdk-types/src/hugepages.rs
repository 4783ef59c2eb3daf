//! Counts free hugepages in sysfs.

use std::fs;
use std::path::Path;

/// Returns the free hugepages of all sizes, in MiB. `directory` is the directory that contains
/// `hugepages-<size>kB/free_hugepages`.
pub fn free_hugepages_mb(directory: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    let free_kb = entries.flatten().filter_map(|entry| {
        let name = entry.file_name();
        let size_kb = name.to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<u64>();
        let read =
            |name| fs::read_to_string(entry.path().join(name)).ok()?.trim().parse::<u64>().ok();
        // Pages that a process has mapped but not touched still count as free. A NUMA node has no
        // such file.
        let reserved = read("resv_hugepages").unwrap_or(0);
        size_kb.ok()?.checked_mul(read("free_hugepages")?.saturating_sub(reserved))
    });
    free_kb.fold(0, u64::saturating_add) / 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hugepages_that_another_process_has_reserved_are_not_free() {
        let directory =
            std::env::temp_dir().join(format!("holdfast-reserved-{}", std::process::id()));
        let size = directory.join("hugepages-2048kB");
        fs::create_dir_all(&size).unwrap();
        fs::write(size.join("free_hugepages"), "500\n").unwrap();
        assert_eq!(free_hugepages_mb(&directory), 1_000);
        fs::write(size.join("resv_hugepages"), "400\n").unwrap();
        assert_eq!(free_hugepages_mb(&directory), 200);
        fs::remove_dir_all(directory).unwrap();
    }
}
