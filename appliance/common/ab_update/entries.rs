//! Boot entries for systemd-boot. Each entry is a file whose name includes the number of remaining
//! boot attempts.
//!
//! ```text
//!   holdfast-b+1.conf    installed, never booted    the next boot uses this entry
//!   holdfast-b+0-1.conf  booted once: on trial      the next boot falls back, unless it is kept
//!   holdfast-b.conf      kept (marked as good)      the newest such entry boots
//! ```

/// One of the two system partitions (A/B slots).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slot {
    /// The first (A) system partition, which every appliance has.
    First,
    /// The second (B) system partition of the appliance, which A/B upgrades use.
    Second,
}

impl Slot {
    pub(crate) const ALL: [Self; 2] = [Self::First, Self::Second];

    /// Returns the GPT label of an A/B system partition.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::First => "holdfast-system",
            Self::Second => "holdfast-system-b",
        }
    }

    /// Returns the name of an A/B system partition's boot entry and of the directory with its
    /// kernel.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::First => "holdfast",
            Self::Second => "holdfast-b",
        }
    }

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }

    /// Returns the A/B system partition (slot) that a kernel command line names as its root.
    pub(crate) fn from_kernel_options(options: &str) -> Option<Self> {
        let label = options.split_whitespace().find_map(|word| word.strip_prefix(ROOT))?;
        Self::ALL.into_iter().find(|slot| slot.label() == label)
    }
}

const ROOT: &str = "root=PARTLABEL=";

/// The systemd-boot entry of one system image that is installed on the appliance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) slot: Slot,
    /// The remaining and the past boot attempts, or `None` once the boot entry's system image is
    /// kept (marked as good).
    pub(crate) tries: Option<(u32, u32)>,
    /// A counter that increases with each system installed on the appliance. The latest
    /// installation boots, even if it is an older release.
    pub(crate) version: u64,
    /// The Holdfast release that a boot entry starts.
    pub(crate) release: String,
    /// The kernel command line in a systemd-boot entry.
    pub(crate) options: String,
}

impl Entry {
    /// Parses a boot entry file. Returns `None` if the entry is not Holdfast's.
    pub(crate) fn parse(file_name: &str, text: &str) -> Option<Self> {
        let name = file_name.strip_suffix(".conf")?;
        let (name, tries) = match name.split_once('+') {
            None => (name, None),
            Some((name, counts)) => {
                let (left, done) = counts.split_once('-').unwrap_or((counts, "0"));
                (name, Some((left.parse().ok()?, done.parse().ok()?)))
            }
        };
        let value = |key: &str| {
            let values = text.lines().filter_map(|line| line.strip_prefix(key));
            values.filter(|rest| rest.starts_with([' ', '\t'])).map(str::trim).next()
        };
        let options = value("options")?.to_owned();
        let slot = Slot::from_kernel_options(&options).filter(|slot| slot.name() == name)?;
        let release =
            value("title").and_then(|title| title.strip_prefix(TITLE)).unwrap_or_default();
        let version = value("version").and_then(|number| number.parse().ok()).unwrap_or(0);
        Some(Self { slot, tries, version, release: release.trim().to_owned(), options })
    }

    pub(crate) fn file_name(&self) -> String {
        let name = self.slot.name();
        match self.tries {
            None => format!("{name}.conf"),
            Some((left, 0)) => format!("{name}+{left}.conf"),
            Some((left, done)) => format!("{name}+{left}-{done}.conf"),
        }
    }

    pub(crate) fn text(&self) -> String {
        let Self { slot, version, release, options, .. } = self;
        let dir = slot.name();
        format!(
            "title {TITLE} {release}\nsort-key holdfast\nversion {version}\nlinux /{dir}/vmlinuz\n\
             initrd /{dir}/initrd.img\noptions {options}\n"
        )
    }

    /// Returns whether a systemd-boot entry has no boot attempts left: it was booted without being
    /// kept, or was rolled back.
    pub(crate) fn has_no_tries_left(&self) -> bool {
        matches!(self.tries, Some((0, _)))
    }

    /// Returns the boot entry for a new system in the other A/B partition, with one boot attempt.
    /// `self` is the running system.
    pub(crate) fn successor(&self, release: &str, all: &[Self]) -> Self {
        let (from, to) = (self.slot, self.slot.other());
        let root = |slot: Slot| format!("{ROOT}{}", slot.label());
        let words = self.options.split_whitespace();
        let words = words.map(|word| if word == root(from) { root(to) } else { word.to_owned() });
        let newest = all.iter().map(|entry| entry.version).max().unwrap_or(0);
        Self {
            slot: to,
            tries: Some((1, 0)),
            version: newest.saturating_add(1),
            release: release.to_owned(),
            options: words.collect::<Vec<_>>().join(" "),
        }
    }
}

const TITLE: &str = "Holdfast";

/// Returns the entry that the boot loader starts next. Entries with no attempts left rank last.
/// Otherwise the highest version wins, and a missing version counts as the lowest.
pub(crate) fn next(entries: &[Entry]) -> Option<&Entry> {
    entries.iter().min_by_key(|entry| (entry.has_no_tries_left(), std::cmp::Reverse(entry.version)))
}
