//! The program without the daemon, which refuses everything that needs one on this machine.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use super::{USE_A_CONTEXT, refusal};
use crate::args::image_from::Import;
use crate::errors::Result;
use crate::host::Host;
use crate::output::note;

pub const IS_INCLUDED: bool = false;
/// The text of `--version`, by which `node add` recognizes a client.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (client only)");
/// The help for `--program`.
pub const PROGRAM_HELP: &str = "Linux program to install on hosts with its processor; required, and can be repeated";

/// Not available: this program is only a client
#[derive(clap::Args, Debug)]
pub struct Options {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<OsString>,
}

/// A client has none of the daemon's functions.
pub struct Daemon;

/// Fails with all flags. Because `--validate` fails too, not even an older release installs this program on a node.
pub fn run(_daemon: &Daemon, _options: Options) -> ExitCode {
    let error = refusal("\"rswarm daemon\"", USE_A_CONTEXT);
    note(&error.report());
    error.exit_code()
}

pub fn import_settings(_daemon: &Daemon, _host: &Host, _from: &Path, _args: &Import) -> Result<()> {
    Err(refusal("\"import --from FILE\"", "run the command on the node whose settings it should change"))
}

/// `rswarm takeover` refuses a client before it calls any of these.
pub mod folders {
    use std::io::{ErrorKind, Result};
    use std::path::{Path, PathBuf};

    use crate::local_daemon::Barrier;

    pub fn mirror(
        _: Vec<(String, PathBuf)>,
        _: &Path,
        _: Option<Barrier<'_>>,
    ) -> impl Future<Output = Result<()>> + use<> {
        std::future::ready(Err(ErrorKind::Unsupported.into()))
    }

    pub fn mirrored(work: &Path, name: &str) -> PathBuf {
        work.join(name)
    }

    pub fn move_content(_source: &Path, _target: &Path, _work: &Path) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub fn remove_folder(_folder: &Path) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub fn unmount(_path: &Path) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub fn usage(_folder: &Path) -> Result<u64> {
        Err(ErrorKind::Unsupported.into())
    }

    pub fn read_in_container(_pid: u64, _path: &Path, _bytes_max: u64) -> Result<Vec<u8>> {
        Err(ErrorKind::Unsupported.into())
    }
}

pub fn remove_links(_: fn(&str) -> bool) -> impl Future<Output = std::io::Result<()>> {
    std::future::ready(Err(std::io::ErrorKind::Unsupported.into()))
}
