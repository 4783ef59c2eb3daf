//! Edits the kernel command line of a boot entry.

use thiserror::Error;

/// The arguments with which the appliance finds its system and its journal, and falls back after a
/// failed boot.
const FIXED: [&str; 9] =
    ["root", "rootfstype", "ro", "rw", "init", "initrd", "gpt", "panic", "systemd.machine_id"];
/// Linux cuts off an x86 command line at 2048 bytes, and the boot loader adds the initrd's path.
const BYTES_MAX: usize = 1_900;
/// Linux uses only the first serial console, so a new one must replace it. The screen remains.
const SERIAL_CONSOLE: &str = "console=ttyS";

/// The reason why the kernel command line is not changed.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum ArgumentError {
    #[error("{} is not a kernel argument", holdfast_api::quoted(.0))]
    Malformed(String),
    #[error("the appliance needs its own value of the kernel argument {0}")]
    Fixed(String),
    #[error("the kernel command line has no argument {0}")]
    Absent(String),
    #[error("the kernel command line would be longer than {BYTES_MAX} bytes")]
    TooLong,
}

impl ArgumentError {
    pub(super) const fn next_action(&self) -> &'static str {
        match self {
            Self::Malformed(_) => "write NAME or NAME=VALUE in ASCII, without quotation marks",
            Self::Fixed(_) => "leave that argument out",
            Self::Absent(_) => "check the name in /boot/loader/entries",
            Self::TooLong => "remove other arguments with --remove, or write lists as ranges",
        }
    }
}

/// Returns an argument's name. Linux makes no difference between hyphens and underscores in it.
fn name(argument: &str) -> String {
    argument.split_once('=').map_or(argument, |(name, _)| name).replace('-', "_")
}

fn replaces(new: &str, old: &str) -> bool {
    name(new) == name(old) && new.starts_with(SERIAL_CONSOLE) == old.starts_with(SERIAL_CONSOLE)
}

/// Returns whether `pattern` is the whole argument or its name.
fn selects(pattern: &str, argument: &str) -> bool {
    pattern == argument || (!pattern.contains('=') && name(pattern) == name(argument))
}

fn check(argument: &str) -> Result<(), ArgumentError> {
    let is_plain = argument.chars().all(|c| c.is_ascii_graphic() && c != '"');
    if !is_plain || !argument.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(ArgumentError::Malformed(argument.to_owned()));
    }
    let name = name(argument);
    if FIXED.contains(&name.as_str()) { Err(ArgumentError::Fixed(name)) } else { Ok(()) }
}

/// Returns the command line `options` without the arguments in `remove`, and with those in `set` in
/// place of any that have the same names.
pub(super) fn edit(
    options: &str,
    set: &[String],
    remove: &[String],
) -> Result<String, ArgumentError> {
    let set: Vec<&str> = set.iter().flat_map(|it| it.split_whitespace()).collect();
    for argument in &set {
        check(argument)?;
    }

    let mut words: Vec<&str> = options.split_whitespace().collect();
    for pattern in remove {
        check(pattern)?;
        if !words.iter().any(|word| selects(pattern, word)) {
            return Err(ArgumentError::Absent(pattern.clone()));
        }
        words.retain(|word| !selects(pattern, word));
    }
    words.retain(|old| !set.iter().any(|new| replaces(new, old)));
    words.extend(set);

    let line = words.join(" ");
    if line.len() > BYTES_MAX { Err(ArgumentError::TooLong) } else { Ok(line) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: &str = "ro console=tty0 console=ttyS0,115200 hugepages=64 nohz_full=1";

    fn edited(set: &[&str], remove: &[&str]) -> Result<String, ArgumentError> {
        let owned = |words: &[&str]| Vec::from_iter(words.iter().map(|it| (*it).to_owned()));
        edit(OPTIONS, &owned(set), &owned(remove))
    }

    #[test]
    fn kernel_argument_replaces_those_of_its_name() {
        assert_eq!(
            edited(&["hugepages=8 nohz-full=2", "hugepages=4"], &[]).unwrap(),
            "ro console=tty0 console=ttyS0,115200 hugepages=8 nohz-full=2 hugepages=4"
        );
    }

    #[test]
    fn serial_console_argument_replaces_only_the_serial_console() {
        assert_eq!(
            edited(&["console=ttyS1,57600"], &[]).unwrap(),
            "ro console=tty0 hugepages=64 nohz_full=1 console=ttyS1,57600"
        );
    }

    #[test]
    fn kernel_argument_is_removed_by_its_name_or_with_its_value() {
        assert_eq!(
            edited(&[], &["nohz_full", "console=ttyS0,115200"]).unwrap(),
            "ro console=tty0 hugepages=64"
        );
        assert_eq!(edited(&[], &["hugepages=6"]), Err(ArgumentError::Absent("hugepages=6".into())));
    }

    #[test]
    fn kernel_arguments_that_would_break_the_boot_entry_are_refused() {
        assert_eq!(edited(&["a\nroot=/dev/sda"], &[]), Err(ArgumentError::Fixed("root".into())));
        assert_eq!(edited(&[], &["ro"]), Err(ArgumentError::Fixed("ro".into())));
        for word in ["--", "=1", "a=\"b", "a=\u{e4}", "a\u{0}"] {
            assert_eq!(edited(&[word], &[]), Err(ArgumentError::Malformed(word.into())));
        }
        assert_eq!(edited(&[&"a".repeat(BYTES_MAX)], &[]), Err(ArgumentError::TooLong));
    }
}
