//! Splits the system partition in two by editing the output of `sfdisk --dump`.

use super::entries::Slot;

/// The number of 512-byte sectors in a MiB, to which partitions are aligned.
const MIB: u64 = 2_048;

/// The partition table after an appliance's system partition is split into two A/B partitions, and
/// the new sizes that the kernel must be informed of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionSplit {
    /// The partition table after the system partition is split in two, as input for sfdisk.
    pub(crate) table: String,
    /// The number and the size in sectors of the system partition after it is shrunk to make room
    /// for a second one.
    pub(crate) first: (u32, u64),
    /// The number, the first sector and the size in sectors of the second system partition, which
    /// is split off from the first.
    pub(crate) second: (u32, u64, u64),
}

/// Splits the running system's partition into two halves for A/B updates. Fails if `system_bytes`
/// do not fit into one half.
pub(crate) fn split_partition(dump: &str, system_bytes: u64) -> Result<PartitionSplit, String> {
    const UNPARSABLE: &str = "the output of `sfdisk --dump` cannot be parsed";
    let name = format!("name=\"{}\"", Slot::First.label());
    let lines: Vec<&str> = dump.lines().collect();
    if lines.iter().any(|line| line.contains("sector-size: ") && !line.ends_with(" 512")) {
        return Err("the disk's sector size is not 512 bytes".to_owned());
    }
    let at = lines.iter().position(|line| line.contains(&name));
    let at = at.ok_or("the disk has no partition named holdfast-system")?;
    let (device, fields) = lines[at].split_once(" : ").ok_or(UNPARSABLE)?;
    let field = |key: &str| {
        let values = fields.split(',').filter_map(|field| field.trim().strip_prefix(key));
        values.filter_map(|value| value.trim().parse::<u64>().ok()).next()
    };
    let (start, size) = field("start=").zip(field("size=")).ok_or(UNPARSABLE)?;
    let half = size / 2 / MIB * MIB;
    if half == 0 || system_bytes > half.saturating_mul(512) {
        return Err(format!(
            "the running system takes {system_bytes} bytes, which is more than half of its partition, so the partition cannot be split to hold a second system"
        ));
    }
    let numbers = lines.iter().filter_map(|line| number(line.split_once(" : ")?.0));
    let new = numbers.max().unwrap_or(0).saturating_add(1);
    let old = number(device).ok_or(UNPARSABLE)?;
    let disk = device.trim().trim_end_matches(|c: char| c.is_ascii_digit());
    let (new_start, new_size) = (start.saturating_add(half), size.saturating_sub(half));
    let mut table: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
    let old_size = format!("size={}", padded_size(fields, size));
    table[at] = lines[at].replacen(&old_size, &format!("size={half}"), 1);
    let label = Slot::Second.label();
    table.push(format!(
        "{disk}{new} : start={new_start}, size={new_size}, type=linux, name=\"{label}\""
    ));
    let table = table.join("\n") + "\n";
    Ok(PartitionSplit { table, first: (old, half), second: (new, new_start, new_size) })
}

/// Returns a partition's size as it appears in the output of `sfdisk --dump`, where sfdisk
/// right-aligns it with spaces.
fn padded_size(fields: &str, size: u64) -> String {
    let after = fields.split_once("size=").map_or("", |(_, after)| after);
    let spaces = after.len().saturating_sub(after.trim_start().len());
    format!("{}{size}", " ".repeat(spaces))
}

/// Returns the partition number at the end of a device name.
fn number(device: &str) -> Option<u32> {
    let device = device.trim();
    let name = device.trim_end_matches(|c: char| c.is_ascii_digit());
    device.get(name.len()..)?.parse().ok()
}
