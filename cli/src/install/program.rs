//! The programs that can be installed, one for each processor.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};

use crate::errors::{Error, Result};
use crate::local_daemon;

/// Supported processors: their numbers in ELF headers, and their names in `uname -m`.
const PROCESSORS: [(u16, &str); 2] = [(62, "x86_64"), (183, "aarch64")];
/// Number of bytes of an ELF header up to and including the processor.
const HEADER_BYTES: usize = 20;
/// Maximum size of a program. One with debug information has less than half of this.
const BYTES_MAX: u64 = 2 << 30;
/// This program, even if its file has been replaced since it started.
const OWN: &str = "/proc/self/exe";

pub struct Program {
    processor: &'static str,
    pub bytes: Vec<u8>,
    /// SHA-256 as `sha256sum` prints it.
    pub checksum: String,
}

pub struct Programs(Vec<Program>);

impl Programs {
    /// Reads the files of `--program`, and this program if it has the daemon and no file is for its processor.
    ///
    /// # Errors
    /// Returns an error if a file is no program, if two are for the same processor, or if a client gets none.
    pub fn read(files: &[PathBuf]) -> Result<Self> {
        if files.is_empty() && !local_daemon::IS_INCLUDED {
            return Err(Error::Usage(
                "--program is missing: this program is only a client, and cannot be a node's daemon\n       \
                 unpack rswarm's Linux package for the hosts' processor, and add: --program FILE"
                    .into(),
            ));
        }
        let mut all: Vec<Program> = Vec::new();
        for file in files {
            let invalid = |why: String| Error::Usage(format!("invalid --program \"{}\": {why}", file.display()));
            let program = read(file).map_err(invalid)?;
            if all.iter().any(|other| other.processor == program.processor) {
                return Err(invalid(format!("another --program is also for {}", program.processor)));
            }
            all.push(program);
        }
        if local_daemon::IS_INCLUDED && all.iter().all(|program| program.processor != std::env::consts::ARCH) {
            all.push(read(Path::new(OWN)).map_err(|why| Error::Failed(format!("cannot read {OWN}: {why}")))?);
        }
        Ok(Self(all))
    }

    /// Returns the program for a processor.
    ///
    /// # Errors
    /// Returns the problem and its fix.
    pub fn for_processor(&self, processor: &str) -> std::result::Result<&Program, String> {
        self.0.iter().find(|program| program.processor == processor).ok_or_else(|| {
            match PROCESSORS.iter().any(|(_, name)| *name == processor) {
                true if !local_daemon::IS_INCLUDED => format!(
                    "its processor is {processor}, and no --program is for it\n       add rswarm's Linux program for it: --program FILE"
                ),
                true => format!(
                    "its processor is {processor}, unlike this machine's\n       add a build of rswarm for it: --program FILE"
                ),
                false => format!("its processor is {processor}, and rswarm needs x86_64 or aarch64 with a 64-bit system"),
            }
        })
    }
}

fn read(path: &Path) -> std::result::Result<Program, String> {
    let metadata = std::fs::metadata(path).map_err(|error| error.to_string())?;
    if !metadata.is_file() || metadata.len() > BYTES_MAX {
        return Err(format!("must be a file of at most {} GiB", BYTES_MAX >> 30));
    }
    let (mut file, mut bytes) = (File::open(path).map_err(|error| error.to_string())?, Vec::new());
    file.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let processor = processor(&bytes)
        .ok_or("must be the Linux program rswarm for x86_64 or aarch64; if this is a package, unpack it first")?;
    file.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let checksum = hex::encode(digest(&SHA256, &bytes));
    Ok(Program { processor, bytes, checksum })
}

/// Returns the processor in the header of a 64-bit, little-endian ELF file.
fn processor(header: &[u8]) -> Option<&'static str> {
    let [0x7f, b'E', b'L', b'F', 2, 1, .., low, high] = header.get(..HEADER_BYTES)? else { return None };
    PROCESSORS.iter().find(|(number, _)| *number == u16::from_le_bytes([*low, *high])).map(|(_, name)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_chosen_by_its_header_and_other_files_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, class: u8, machine: u8| {
            let bytes = [&b"\x7fELF"[..], &[class, 1], &[0; 12], &[machine, 0], name.as_bytes()].concat();
            std::fs::write(folder.path().join(name), bytes).unwrap();
            folder.path().join(name)
        };
        let (intel, arm) = (file("intel", 2, 62), file("arm", 2, 183));
        let mut programs = Programs::read(&[intel.clone(), arm]).unwrap();
        assert!(programs.for_processor("aarch64").unwrap().bytes.ends_with(b"arm"));
        assert!(programs.for_processor("x86_64").unwrap().bytes.ends_with(b"intel"));
        assert!(programs.for_processor("armv7l").err().unwrap().contains("64-bit"));
        programs.0.pop();
        assert!(programs.for_processor("aarch64").err().unwrap().contains("--program FILE"));
        for (files, why) in [
            (vec![intel.clone(), intel], "also for x86_64"),
            (vec![file("narrow", 1, 62)], "unpack it first"),
            (vec![file("riscv", 2, 243)], "x86_64 or aarch64"),
            (vec![folder.path().into()], "must be a file"),
            (vec![folder.path().join("none")], "No such file"),
        ] {
            let error = Programs::read(&files).err().unwrap().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
