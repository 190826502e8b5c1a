//! The Internet checksum (RFC 1071).

/// Sum of 16-bit words that has not been folded yet. The words are added in the machine's byte order, because the
/// result does not depend on it (RFC 1071 §2 B).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum(u64);

impl Sum {
    /// Adds bytes. All parts except the last one must have an even length.
    #[must_use]
    pub fn add(self, bytes: &[u8]) -> Self {
        let mut sums = [0u64; 4];
        let mut blocks = bytes.chunks_exact(32);
        for block in &mut blocks {
            for (sum, eight) in sums.iter_mut().zip(block.as_chunks::<8>().0) {
                let word = u64::from_ne_bytes(*eight);
                *sum += (word & 0xffff_ffff) + (word >> 32);
            }
        }
        let mut total = self.0 + u64::from(fold(sums.iter().sum()));
        let mut pairs = blocks.remainder().chunks_exact(2);
        for pair in &mut pairs {
            total += u64::from(u16::from_ne_bytes([pair[0], pair[1]]));
        }
        if let [last] = pairs.remainder() {
            total += u64::from(u16::from_ne_bytes([*last, 0]));
        }
        Self(total)
    }

    /// Adds a number in network byte order.
    #[must_use]
    pub fn add_u16(self, number: u16) -> Self {
        Self(self.0 + u64::from(number.to_be()))
    }

    /// Returns the sum as 16 bits. If a device must complete a packet's checksum, the checksum field has to contain
    /// this value for the pseudo-header.
    pub fn folded(self) -> [u8; 2] {
        fold(self.0).to_ne_bytes()
    }

    /// Returns the value for the checksum field.
    pub fn checksum(self) -> [u8; 2] {
        (!fold(self.0)).to_ne_bytes()
    }

    /// Returns whether the checksum is correct. The sum must include the checksum field.
    pub fn is_right(self) -> bool {
        fold(self.0) == u16::MAX
    }
}

fn fold(mut sum: u64) -> u16 {
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    sum as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_match_the_example_of_rfc_1071_and_a_real_header() {
        let example = Sum::default().add(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]);
        assert_eq!(example.folded(), [0xdd, 0xf2]);
        let header = [
            0x45, 0x00, 0x00, 0x73, 0x00, 0x00, 0x40, 0x00, 0x40, 0x11, 0xb8, 0x61, 0xc0, 0xa8, 0x00, 0x01, 0xc0, 0xa8,
            0x00, 0xc7,
        ];
        assert!(Sum::default().add(&header).is_right());
        assert_eq!(Sum::default().add(&header[..10]).add(&header[12..]).checksum(), [0xb8, 0x61]);
    }

    #[test]
    fn long_and_odd_inputs_match_a_word_by_word_checksum() {
        let bytes: Vec<u8> = (0..70_001u32).map(|i| (i * 31 + i / 7) as u8).collect();
        for length in [0, 1, 2, 31, 32, 33, 63, 64, 65, 1_338, 65_535, 70_001] {
            let mut plain = 0u64;
            for pair in bytes[..length].chunks(2) {
                plain += u64::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
            }
            while plain > 0xffff {
                plain = (plain & 0xffff) + (plain >> 16);
            }
            assert_eq!(u16::from_be_bytes(Sum::default().add(&bytes[..length]).folded()), plain as u16, "{length}");
        }
    }
}
