//! Processors that rswarm supports, with the names that other tools use for them.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use crate::Result;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arch {
    Amd64,
    Arm64,
}

impl Arch {
    pub const ALL: [Arch; 2] = [Arch::Amd64, Arch::Arm64];

    /// Accepts the names of Debian and of the kernel.
    pub fn parse(text: &str) -> Result<Arch> {
        let found = Arch::ALL.into_iter().find(|arch| text == arch.name() || text == arch.machine());
        found.ok_or_else(|| format!("unknown processor {text:?}: must be amd64 or arm64").into())
    }

    /// Returns the processor of this machine.
    pub fn own() -> Result<Arch> {
        Arch::parse(std::env::consts::ARCH)
    }

    /// Returns the processor for which a program was compiled.
    pub fn of_program(program: &Path) -> Result<Arch> {
        let mut header = Vec::new();
        let read = File::open(program).and_then(|file| file.take(20).read_to_end(&mut header));
        read.map_err(|error| format!("cannot read {}: {error}", program.display()))?;
        Arch::of_header(&header)
            .ok_or_else(|| format!("{} is not a Linux program for amd64 or arm64", program.display()).into())
    }

    /// Reads the field `e_machine` of an ELF header.
    fn of_header(header: &[u8]) -> Option<Arch> {
        match header.strip_prefix(b"\x7fELF")?.get(14..16)? {
            [0x3e, 0] => Some(Arch::Amd64),
            [0xb7, 0] => Some(Arch::Arm64),
            _ => None,
        }
    }

    pub fn is_own(self) -> bool {
        self.machine() == std::env::consts::ARCH
    }

    /// Returns the name that Debian and Docker use.
    pub fn name(self) -> &'static str {
        match self {
            Arch::Amd64 => "amd64",
            Arch::Arm64 => "arm64",
        }
    }

    /// Returns the name that the kernel, Rust, rpm and QEMU use.
    pub fn machine(self) -> &'static str {
        match self {
            Arch::Amd64 => "x86_64",
            Arch::Arm64 => "aarch64",
        }
    }

    /// Returns the name of a tool such as `gcc` or `strip` for this processor's programs.
    pub fn tool(self, name: &str) -> String {
        if self.is_own() { name.to_owned() } else { format!("{}-linux-gnu-{name}", self.machine()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_processor_has_two_names() {
        for (text, arch) in [("amd64", Arch::Amd64), ("x86_64", Arch::Amd64), ("aarch64", Arch::Arm64)] {
            assert_eq!(Arch::parse(text).unwrap(), arch);
        }
        assert_eq!(Arch::parse("arm").unwrap_err().to_string(), "unknown processor \"arm\": must be amd64 or arm64");
    }

    #[test]
    fn the_processor_is_read_from_the_header_of_a_program() {
        assert_eq!(Arch::of_program(&std::env::current_exe().unwrap()).unwrap(), Arch::own().unwrap());
        let header = |machine: u8| [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat();
        assert_eq!(Arch::of_header(&header(0xb7)), Some(Arch::Arm64));
        for other in [&header(0x28)[..], &header(0xb7)[..19], b"#!/bin/sh\necho a script\n"] {
            assert_eq!(Arch::of_header(other), None);
        }
    }
}
