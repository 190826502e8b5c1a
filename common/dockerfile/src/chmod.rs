//! The value of `--chmod`.

use std::fmt;
use std::str::FromStr;

use crate::plan::{Error, Lines};

const ALL_BITS: u32 = 0o7777;

/// A file mode in octal form (`755`), or changes to a mode in the symbolic form of `chmod` (`u+x,go=rX`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chmod {
    text: String,
    changes: Vec<Change>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Change {
    /// The bits of the classes (`u`, `g`, `o`) that the change applies to.
    classes: u32,
    /// `+`, `-` or `=`
    operator: char,
    bits: Bits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bits {
    /// With `has_search` (`X`), folders and executable files also get the execute bits.
    Fixed { bits: u32, has_search: bool },
    /// The current permissions of a class, by their position in the mode, as in `g=u`.
    OfClass { shift: u32 },
}

impl Chmod {
    /// Returns `mode` with its permissions changed. The bits of the file type stay.
    pub fn apply(&self, mode: u32, is_folder: bool) -> u32 {
        self.changes.iter().fold(mode, |mode, change| {
            let bits = match change.bits {
                Bits::Fixed { bits, has_search: true } if is_folder || mode & 0o111 != 0 => bits | 0o111,
                Bits::Fixed { bits, .. } => bits,
                Bits::OfClass { shift } => ((mode >> shift) & 0o7) * 0o111,
            } & change.classes;
            match change.operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => mode & !change.classes | bits,
            }
        })
    }
}

impl FromStr for Chmod {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let changes = if text.starts_with(|c: char| c.is_ascii_digit()) {
            let bits = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= ALL_BITS);
            bits.map(|bits| {
                vec![Change { classes: ALL_BITS, operator: '=', bits: Bits::Fixed { bits, has_search: false } }]
            })
        } else {
            text.split(',').map(clause).collect::<Option<Vec<_>>>().map(|clauses| clauses.concat())
        };
        let message =
            || format!("invalid --chmod \"{text}\": use an octal mode up to 7777, or a form such as u+x,go=rX");
        Ok(Self { text: text.to_owned(), changes: changes.ok_or_else(|| Lines::default().error(message()))? })
    }
}

impl fmt::Display for Chmod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a clause such as `ug+r-w`.
fn clause(text: &str) -> Option<Vec<Change>> {
    const OPERATORS: [char; 3] = ['+', '-', '='];
    let mut parts = text.split(OPERATORS);
    let classes = union(parts.next()?, &[('u', 0o4700), ('g', 0o2070), ('o', 0o1007), ('a', ALL_BITS)])?;
    let classes = if classes == 0 { ALL_BITS } else { classes };
    let change = |(operator, letters): (char, &str)| {
        let permissions = [('r', 0o444), ('w', 0o222), ('x', 0o111), ('X', 0), ('s', 0o6000), ('t', 0o1000)];
        let bits = match letters {
            "u" => Bits::OfClass { shift: 6 },
            "g" => Bits::OfClass { shift: 3 },
            "o" => Bits::OfClass { shift: 0 },
            _ => Bits::Fixed { bits: union(letters, &permissions)?, has_search: letters.contains('X') },
        };
        Some(Change { classes, operator, bits })
    };
    let changes: Vec<Change> =
        text.chars().filter(|c| OPERATORS.contains(c)).zip(parts).map(change).collect::<Option<_>>()?;
    (!changes.is_empty()).then_some(changes)
}

/// Combines the bits of all letters. Returns `None` if a letter is not in `table`.
fn union(letters: &str, table: &[(char, u32)]) -> Option<u32> {
    letters.chars().try_fold(0, |all, letter| Some(all | table.iter().find(|(known, _)| *known == letter)?.1))
}
