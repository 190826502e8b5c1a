//! A map that only the daemon writes, with a copy of its content.

use std::collections::BTreeMap;
use std::io;

use crate::sys::bpf::{Map, Shape};

/// Keys and values in the layout of the programs.
pub type Content = BTreeMap<Vec<u8>, Vec<u8>>;

pub struct Entries {
    pub map: Map,
    pub content: Content,
}

impl Entries {
    pub fn create(shape: Shape) -> io::Result<Self> {
        Ok(Self { map: Map::create(shape)?, content: Content::new() })
    }

    /// Reads the entries of an existing map.
    pub fn read(map: Map) -> io::Result<Self> {
        let mut content = Content::new();
        for key in map.keys()? {
            content.extend(map.get(&key)?.map(|value| (key, value)));
        }
        Ok(Self { map, content })
    }

    /// Writes the differences to the kernel.
    pub fn replace(&mut self, wanted: Content) -> io::Result<()> {
        if self.content == wanted {
            return Ok(());
        }
        for key in self.content.keys().filter(|key| !wanted.contains_key(*key)) {
            self.map.remove(key)?;
        }
        for (key, value) in wanted.iter().filter(|(key, value)| self.content.get(*key) != Some(*value)) {
            self.map.insert(key, value)?;
        }
        self.content = wanted;
        Ok(())
    }
}
