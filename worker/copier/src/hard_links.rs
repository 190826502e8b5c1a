//! Remembers the first name of each file that has several, in a hash table on disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use prost::Message;

use crate::folder;
use crate::record::PassId;

/// The table has 2 to the power of this many chains, whose heads need 8 MiB.
const CHAIN_BITS: u32 = 20;

/// An inode's number and time of birth. The number alone may be reused during a pass.
pub type Inode = (u64, u64);

#[derive(Clone, PartialEq, Message)]
pub struct First {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    born: u64,
    #[prost(uint64, tag = "3")]
    next: u64,
    #[prost(fixed64, tag = "4")]
    pub birth: PassId,
    #[prost(bytes = "vec", tag = "5")]
    pub path: Vec<u8>,
}

#[derive(Default)]
pub struct HardLinks {
    /// Each item in the file is followed by its length. Chains point to the ends of items, so 0 means none.
    table: Option<(File, Vec<u64>)>,
    end: u64,
}

impl HardLinks {
    pub fn find(&self, inode: Inode) -> io::Result<Option<First>> {
        let Some((file, heads)) = &self.table else { return Ok(None) };
        let mut end = heads[chain(inode)];
        while end != 0 {
            let mut length = [0; 8];
            file.read_exact_at(&mut length, end - 8)?;
            let mut bytes = vec![0; u64::from_le_bytes(length) as usize];
            let start = end - 8 - bytes.len() as u64;
            file.read_exact_at(&mut bytes, start)?;
            let first = First::decode(&*bytes)?;
            if (first.number, first.born) == inode {
                return Ok(Some(first));
            }
            end = first.next;
        }
        Ok(None)
    }

    pub fn add(&mut self, inode: Inode, path: Vec<u8>, birth: PassId, scratch: &Path) -> io::Result<()> {
        let (file, heads) = match &mut self.table {
            Some(table) => table,
            none => none.insert((folder::scratch_file(scratch).map_err(io::Error::other)?, vec![0; 1 << CHAIN_BITS])),
        };
        let head = &mut heads[chain(inode)];
        let mut bytes = First { number: inode.0, born: inode.1, next: *head, birth, path }.encode_to_vec();
        bytes.extend((bytes.len() as u64).to_le_bytes());
        file.write_all_at(&bytes, self.end)?;
        self.end += bytes.len() as u64;
        *head = self.end;
        Ok(())
    }
}

/// Spreads inode numbers evenly, although file systems hand them out in patterns.
fn chain((number, _): Inode) -> usize {
    (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - CHAIN_BITS)) as usize
}
