//! Encodes numbers: ids with their full length, and other numbers in groups of seven bits (LEB128).

/// An error for bytes that are not valid in this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a gossip message of this version")]
pub struct Malformed;

/// Maximum size of an encoded 64-bit number, in bytes.
pub const NUMBER_BYTES_MAX: usize = 10;
pub const ID_BYTES: usize = 16;

pub fn put_number(to: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

pub fn put_id(to: &mut Vec<u8>, id: u128) {
    to.extend_from_slice(&id.to_be_bytes());
}

/// The bytes that are still to be read.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl Reader<'_> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> Result<u8, Malformed> {
        let (first, rest) = self.0.split_first().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn id(&mut self) -> Result<u128, Malformed> {
        let (first, rest) = self.0.split_first_chunk::<ID_BYTES>().ok_or(Malformed)?;
        self.0 = rest;
        Ok(u128::from_be_bytes(*first))
    }

    pub fn number(&mut self) -> Result<u64, Malformed> {
        let mut number = 0;
        for place in 0..NUMBER_BYTES_MAX {
            let byte = self.byte()?;
            let group = u64::from(byte & 0x7f);
            let shifted = group << (7 * place);
            if shifted >> (7 * place) != group {
                return Err(Malformed);
            }
            number |= shifted;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    pub fn small<T: TryFrom<u64>>(&mut self) -> Result<T, Malformed> {
        self.number()?.try_into().map_err(|_| Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boundary_numbers_round_trip_and_longer_encodings_are_refused() {
        for number in [0, 1, 127, 128, u64::from(u32::MAX), u64::MAX] {
            let mut bytes = Vec::new();
            put_number(&mut bytes, number);
            assert!(bytes.len() <= NUMBER_BYTES_MAX);
            assert_eq!(Reader(&bytes).number(), Ok(number));
            assert_eq!(Reader(&bytes[..bytes.len() - 1]).number(), Err(Malformed));
        }
        assert_eq!(Reader(&[0xff; 11]).number(), Err(Malformed));
        assert_eq!(Reader(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02]).number(), Err(Malformed));
        assert_eq!(Reader(&[0x80, 0x80, 0x04]).small::<u16>(), Err(Malformed));
    }
}
