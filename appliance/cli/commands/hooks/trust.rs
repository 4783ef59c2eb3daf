//! Decides whether someone other than root or the runner's user could have written a hook.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The number of symbolic links that one path may contain, as in the kernel.
const LINKS_MAX: usize = 40;
const STICKY: u32 = 0o1000;
/// The group's bit also shows whether an ACL lets anybody write.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// Checks a hook, and every directory and link through which the kernel reaches it. Nobody else can
/// change a path that passes, so the result still holds when the hook starts.
pub(in crate::cli) fn check(program: &Path) -> io::Result<()> {
    follow(&mut PathBuf::new(), &std::path::absolute(program)?, &mut 0)
}

/// Appends `path` to `reached`, which never contains a link.
fn follow(reached: &mut PathBuf, path: &Path, links: &mut usize) -> io::Result<()> {
    for component in path.components() {
        reached.push(component);
        let file = fs::symlink_metadata(&reached)?;
        if let Some(fault) = fault(&file) {
            return Err(io::Error::other(format!("{} {fault}", reached.display())));
        }
        if file.is_symlink() {
            *links += 1;
            if *links > LINKS_MAX {
                return Err(rustix::io::Errno::LOOP.into());
            }
            let target = fs::read_link(&reached)?;
            reached.pop();
            follow(reached, &target, links)?;
        }
    }
    Ok(())
}

fn fault(file: &Metadata) -> Option<String> {
    if ![0, rustix::process::geteuid().as_raw()].contains(&file.uid()) {
        return Some(format!("belongs to user ID {}", file.uid()));
    }
    // In a sticky directory, only the owners of the directory and of an entry can replace the entry.
    let ignores_mode = file.is_symlink() || file.is_dir() && file.mode() & STICKY != 0;
    (!ignores_mode && file.mode() & WRITABLE_BY_OTHERS != 0)
        .then(|| "is writable by its group or by all users".to_owned())
}
