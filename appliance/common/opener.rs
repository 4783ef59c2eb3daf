//! The file opener: gives an unprivileged service the files that root's configuration names.
//!
//! ```text
//!   daemon, guardian or agent --path--> opener, which may read everything
//!                             <-descriptor, read-only--
//! ```
//!
//! The service may be compromised, so nothing that it can write decides what is opened. systemd
//! starts one opener for each connection. The client is [`crate::config::opener`].

use crate::common::handover::{Pinned, User};
use crate::common::pki::gateway_ca;
use crate::common::vm_rollback::KERNEL_LOG;
use crate::config::opener::PACKET_BYTES_MAX;
use crate::config::shared::Document;
use rustix::net::{self, SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The arguments of the command that runs the opener.
#[derive(Debug, clap::Args)]
pub struct OpenerArguments {
    /// The service's user, whose symbolic links are not followed.
    #[arg(long, value_name = "NAME")]
    user: String,
    /// The configuration files, with absolute paths.
    #[arg(value_name = "FILE", required = true)]
    configs: Vec<PathBuf>,
}

/// Serves the connection on standard input until the service closes it.
///
/// # Errors
/// Fails if the user does not exist or the connection breaks.
pub fn run(arguments: &OpenerArguments) -> io::Result<()> {
    serve(io::stdin(), &arguments.configs, User::named(&arguments.user)?)
}

fn serve(connection: impl AsFd, configs: &[PathBuf], user: User) -> io::Result<()> {
    // A service keeps using the certificate paths that it started with.
    let at_start = allowed(configs);
    let mut latest = BTreeSet::new();
    let mut request = [0; PACKET_BYTES_MAX];
    loop {
        let length = rustix::io::read(&connection, &mut request)?;
        let Some(path) = request.get(..length).filter(|it| !it.is_empty()) else { return Ok(()) };
        let path = Path::new(OsStr::from_bytes(path));
        let is_known = at_start.contains(path)
            || latest.contains(path)
            || configs.iter().any(|config| is_default_credential(path, config));
        if !is_known {
            latest = allowed(configs);
        }
        let file = if is_known || latest.contains(path) {
            open(path, user)
        } else {
            Err(io::Error::other("permission denied: the configuration does not name this file"))
        };
        answer(&connection, &file)?;
    }
}

fn allowed(configs: &[PathBuf]) -> BTreeSet<PathBuf> {
    let named = configs.iter().flat_map(|config| Document::named_files(config));
    named.chain(configs.iter().cloned()).chain([KERNEL_LOG.into()]).collect()
}

/// Returns whether `path` is a credential that Holdfast itself puts beside a configuration file. A
/// member must start even if that file is truncated before it names them.
fn is_default_credential(path: &Path, config: &Path) -> bool {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    let stem = name.strip_suffix(".pem").or(name.strip_suffix(".key")).unwrap_or_default();
    path.parent() == config.parent()
        && (stem == "ca"
            || stem.starts_with("member-")
            || [gateway_ca::KEY_FILE, super::saved_crls::FILE].contains(&name))
}

fn open(path: &Path, user: User) -> io::Result<File> {
    let pinned = Pinned::resolve(path, user)?;
    // A directory's descriptor would lead to other files.
    if pinned.metadata()?.is_dir() {
        return Err(rustix::io::Errno::ISDIR.into());
    }
    File::open(pinned.path())
}

fn answer(connection: impl AsFd, file: &io::Result<File>) -> io::Result<()> {
    let descriptors: Vec<_> = file.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let packet = match file {
        Ok(_) => {
            control.push(SendAncillaryMessage::ScmRights(&descriptors));
            vec![0]
        }
        Err(error) => match error.raw_os_error().and_then(|it| u8::try_from(it).ok()) {
            Some(number) => vec![number],
            None => format!("\0{error}").into_bytes(),
        },
    };
    net::sendmsg(connection, &[IoSlice::new(&packet)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::opener::ask;
    use rustix::net::{AddressFamily, SocketFlags, SocketType};
    use std::fs;
    use std::os::unix::fs::symlink;

    const OTHER_USER: User = User { uid: 54_321, gid: 54_321 };

    /// Starts an opener for `holdfast.toml`, and returns a function that reads through it.
    fn start(dir: &Path, config: &str, user: User) -> impl Fn(&str) -> String {
        fs::create_dir(dir.join("keys")).unwrap();
        for name in ["a", "b", "member-1.key", "keys/ca.key", "keys/member-1.key"] {
            fs::write(dir.join(name), name).unwrap();
        }
        symlink("../a", dir.join("keys/link")).unwrap();
        let configs = [dir.join("holdfast.toml")];
        fs::write(&configs[0], config).unwrap();
        let (ours, theirs) =
            net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
                .unwrap();
        std::thread::spawn(move || serve(theirs, &configs, user));
        move |name| {
            let file = ask(&ours, &dir.join(name)).unwrap();
            file.and_then(io::read_to_string).unwrap_or_else(|error| error.to_string())
        }
    }

    #[test]
    fn opener_serves_only_the_files_that_the_configuration_names_now_or_named_at_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let config = "[cluster]\nkey = 'keys/link'\nca = 'keys/absent'\n\
                      [[credential]]\nkey = 'b'\ncertificate_file = 'keys'\n";
        let read = start(dir.path(), config, OTHER_USER);
        assert_eq!(read("holdfast.toml"), config);
        assert_eq!(read("keys/ca.key"), "keys/ca.key");
        assert!(read("keys/absent").starts_with("No such file"));
        assert!(read(crate::common::saved_crls::FILE).starts_with("No such file"));
        assert!(read("keys").starts_with("Is a directory"));
        for other in ["a", "b", "keys/member-1.key", "keys/link/../b", "b\0", "."] {
            assert!(read(other).ends_with("does not name this file"), "{other}");
        }
        fs::write(dir.path().join("holdfast.toml"), "user = [{ password_file = 'b' }]").unwrap();
        assert_eq!([read("b"), read("keys/link")], ["b", "a"]);
    }

    #[test]
    fn opener_serves_the_credentials_of_a_damaged_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let read =
            start(dir.path(), "[[user]]\nname = [\n[cluster]\nca = 'a'\nkey = 'm", OTHER_USER);
        assert_eq!([read("a"), read("member-1.key")], ["a", "member-1.key"]);
    }

    #[test]
    fn opener_follows_no_link_that_the_service_could_have_made() {
        let dir = tempfile::tempdir().unwrap();
        let config = "[cluster]\nkey = 'keys/link'\nca = 'b'\n";
        let user = Some(User::current()).filter(|it| it.uid != 0).unwrap_or(OTHER_USER);
        let read = start(dir.path(), config, user);
        std::os::unix::fs::chown(dir.path().join("keys"), Some(user.uid), None).unwrap();
        assert_eq!(read("b"), "b");
        assert!(read("keys/link").contains("symbolic link"));
    }
}
