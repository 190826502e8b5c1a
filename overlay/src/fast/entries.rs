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

    /// Adds or replaces an entry, unless the kernel has it already.
    pub fn insert(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        if self.content.get(&key) != Some(&value) {
            self.map.insert(&key, &value)?;
            self.content.insert(key, value);
        }
        Ok(())
    }

    /// Replaces the entries whose keys start with `prefix`.
    pub fn replace(&mut self, prefix: &[u8], wanted: Content) -> io::Result<()> {
        let keys = self.content.range(prefix.to_vec()..).map(|(key, _)| key).take_while(|key| key.starts_with(prefix));
        for key in keys.filter(|key| !wanted.contains_key(*key)).cloned().collect::<Vec<_>>() {
            self.map.remove(&key)?;
            self.content.remove(&key);
        }
        wanted.into_iter().try_for_each(|(key, value)| self.insert(key, value))
    }
}
