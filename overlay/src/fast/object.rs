//! Loads programs from the ELF files that clang has compiled from `overlay/bpf/`.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use crate::sys::bpf::{Map, Program, ProgramKind};

pub const FRAMES: Object = Object(include_bytes!("../../bpf/frames.o"));
pub const SOCKETS: Object = Object(include_bytes!("../../bpf/sockets.o"));

const SECTION_BYTES: usize = 64;
const SYMBOL_BYTES: usize = 24;
const RELOCATION_BYTES: usize = 16;
/// Marks the value of an instruction as the descriptor of a map.
const IS_MAP: u8 = 0x10;

/// A little-endian ELF file with one section for each program.
#[derive(Clone, Copy)]
pub struct Object(&'static [u8]);

impl Object {
    /// Loads a program. `maps` and `numbers` must contain all names that it uses.
    pub fn load(self, name: &str, kind: ProgramKind, maps: &[&Map], numbers: &[(&str, u32)]) -> io::Result<Program> {
        let missing = |what: &str| io::Error::other(format!("program {name}: {what} is missing"));
        let mut code = self.section(name).ok_or_else(|| missing("the code"))?.to_vec();
        for (at, symbol) in self.relocations(name).ok_or_else(|| missing("a symbol"))? {
            let instruction = code.get_mut(at..at + 8).ok_or_else(|| missing("an instruction"))?;
            if let Some(map) = maps.iter().find(|map| map.shape.name.as_bytes() == symbol) {
                instruction[1] |= IS_MAP;
                instruction[4..].copy_from_slice(&map.as_fd().as_raw_fd().to_le_bytes());
            } else {
                let number = numbers.iter().find(|(name, _)| name.as_bytes() == symbol);
                let (_, number) = number.ok_or_else(|| missing(&String::from_utf8_lossy(symbol)))?;
                instruction[4..].copy_from_slice(&number.to_le_bytes());
            }
        }
        Program::load(name, kind, &code)
    }

    /// Returns the offsets of the instructions that refer to a symbol, with its name.
    fn relocations(self, program: &str) -> Option<Vec<(usize, &'static [u8])>> {
        let (symbols, names) = (self.section(".symtab")?, self.section(".strtab")?);
        let relocations = self.section(&format!(".rel{program}")).unwrap_or_default();
        let read = |relocation: &[u8]| {
            let name = number(symbols, number(relocation, 12, 4)? * SYMBOL_BYTES, 4)?;
            Some((number(relocation, 0, 8)?, text(names, name)?))
        };
        relocations.chunks(RELOCATION_BYTES).map(read).collect()
    }

    fn section(self, name: &str) -> Option<&'static [u8]> {
        let headers = self.0.get(number(self.0, 40, 8)?..)?;
        let content = |header: &[u8]| self.0.get(number(header, 24, 8)?..)?.get(..number(header, 32, 8)?);
        let names = content(headers.chunks(SECTION_BYTES).nth(number(self.0, 62, 2)?)?)?;
        let is_it = |header: &&[u8]| number(header, 0, 4).and_then(|at| text(names, at)) == Some(name.as_bytes());
        content(headers.chunks(SECTION_BYTES).take(number(self.0, 60, 2)?).find(is_it)?)
    }
}

fn number(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(bytes.get(at..at + length)?.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

fn text(names: &[u8], at: usize) -> Option<&[u8]> {
    names.get(at..)?.split(|byte| *byte == 0).next()
}
