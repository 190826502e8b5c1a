//! Identifiers: 128 random bits, printed as 25 base-36 characters like Swarm's ids.

use std::fmt;
use std::str::FromStr;

/// Length of a printed id. 25 characters are enough because 36^25 > 2^128.
pub const ID_LENGTH: usize = 25;

/// Length of a shortened id in tables, as in Docker's output.
pub const SHORT_ID_LENGTH: usize = 12;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
/// Number of base-36 digits that fit into 64 bits: 36^12 < 2^64.
const DIGITS_IN_WORD: usize = 12;
const WORD: u128 = 36u128.pow(12);

/// Error for a text that is not a 25-character base-36 id of at most 128 bits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not an id: must be 25 characters of 0-9 and a-z")]
pub struct BadId(pub String);

/// Formats 128 bits as 25 base-36 digits, most significant digit first.
pub fn to_base36(mut value: u128) -> String {
    let mut out = [b'0'; ID_LENGTH];
    for part in out.rchunks_mut(DIGITS_IN_WORD) {
        let mut word = (value % WORD) as u64;
        value /= WORD;
        for place in part.iter_mut().rev() {
            *place = DIGITS[(word % 36) as usize];
            word /= 36;
        }
    }
    out.iter().map(|b| char::from(*b)).collect()
}

/// Parses an id that [`to_base36`] printed.
///
/// # Errors
/// Returns [`BadId`] if the length is not 25, if a character is not allowed, or if the value does not fit into 128
/// bits.
pub fn from_base36(text: &str) -> Result<u128, BadId> {
    let bad = || BadId(text.to_owned());
    if text.len() != ID_LENGTH {
        return Err(bad());
    }
    // Nodes parse thousands of ids at a time. 64-bit arithmetic for 12 digits at a time is faster than 128-bit
    // arithmetic for each digit.
    let mut value = 0u128;
    for part in text.as_bytes().chunks(DIGITS_IN_WORD) {
        let (mut sum, mut scale) = (0u64, 1u64);
        for byte in part {
            let digit = match byte {
                b'0'..=b'9' => byte - b'0',
                b'a'..=b'z' => byte - b'a' + 10,
                _ => return Err(bad()),
            };
            (sum, scale) = (sum * 36 + u64::from(digit), scale * 36);
        }
        value = value.checked_mul(scale.into()).and_then(|v| v.checked_add(sum.into())).ok_or_else(bad)?;
    }
    Ok(value)
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl $name {
            /// Returns the first 12 characters, as tables show them.
            pub fn short(&self) -> String {
                let mut text = to_base36(self.0);
                text.truncate(SHORT_ID_LENGTH);
                text
            }

            /// Returns the id as 16 big-endian bytes, as used in messages and digests.
            pub fn to_bytes(self) -> [u8; 16] {
                self.0.to_be_bytes()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&to_base36(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&to_base36(self.0))
            }
        }

        impl FromStr for $name {
            type Err = BadId;
            fn from_str(text: &str) -> Result<Self, BadId> {
                from_base36(text).map(Self)
            }
        }
    };
}

id!(/// A cluster, made by `init`; the O of every certificate.
    ClusterId);
id!(/// A node, chosen by the manager that admits it; the CN of its certificate.
    NodeId);
id!(/// A service; zero: none, of a container that runs outside services.
    ServiceId);
id!(/// A task: one attempt to run one container on one node.
    TaskId);
id!(/// A network.
    NetworkId);
id!(/// A secret or a config.
    PayloadId);
id!(/// A group of managed volumes.
    GroupId);
id!(/// A kept copy of managed volumes.
    KeptId);
id!(/// An access token, or the session of a user.
    TokenId);
id!(/// One request of one client, kept across its retries.
    RequestId);

impl ServiceId {
    /// Marks containers that belong to no service.
    pub const NONE: Self = Self(0);
}

impl TaskId {
    /// Returns the id of the task's container as Docker's clients expect it, with 64 hexadecimal digits.
    ///
    /// An id only has 32 digits, so they appear twice.
    pub fn container_id(self) -> String {
        format!("{0:032x}{0:032x}", self.0)
    }

    /// Parses an id that [`Self::container_id`] returned.
    pub fn from_container_id(text: &str) -> Option<Self> {
        let id = Self(u128::from_str_radix(text.get(..32)?, 16).ok()?);
        (id.container_id() == text).then_some(id)
    }

    /// Returns the short id in a task's name as logs print it, such as `web.1.6adezkqjftdk@node`, or else the whole text.
    pub fn in_short_name(text: &str) -> &str {
        let name = text.split('@').next().unwrap_or(text);
        let id = name.rsplit_once('.').filter(|(slot, id)| slot.contains('.') && id.len() >= SHORT_ID_LENGTH);
        id.map_or(text, |(_, id)| id)
    }

    /// Returns whether a text is this id, or at least its short form, and not the name of a task.
    pub fn is_named_by(self, text: &str) -> bool {
        text.len() >= SHORT_ID_LENGTH && (self.to_string().starts_with(text) || self.container_id().starts_with(text))
    }

    /// Returns whether the id starts with a text, in its own form or in that of [`Self::container_id`].
    pub fn starts_with(self, text: &str) -> bool {
        self.to_string().starts_with(Self::in_short_name(text)) || self.container_id().starts_with(text)
    }
}

/// Id of a Raft member. Each promotion to manager creates a new random id, which is never reused. 0 means not a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_found_by_the_names_in_its_logs() {
        let id = TaskId(u128::MAX);
        for text in [format!("web.1.{}", id.short()), format!("web.1.{id}@n1.example.org"), "ffffffffffff".into()] {
            assert!(id.starts_with(&text) && !TaskId(1).starts_with(&text), "{text}");
        }
    }

    #[test]
    fn ids_survive_print_and_parse_at_the_bounds() {
        for value in [0, 1, 35, 36, u128::MAX - 1, u128::MAX] {
            let text = to_base36(value);
            assert_eq!(text.len(), ID_LENGTH);
            assert_eq!(from_base36(&text), Ok(value));
        }
    }

    #[test]
    fn a_container_has_a_long_id_that_leads_to_its_task() {
        let task = TaskId(0xab << 120 | 5);
        let long = task.container_id();
        assert_eq!(long, "ab000000000000000000000000000005".repeat(2));
        assert_eq!(TaskId::from_container_id(&long), Some(task));
        for other in [&long[..63], &long[1..], &task.to_string(), &long.to_uppercase(), &"é".repeat(32)] {
            assert_eq!(TaskId::from_container_id(other), None, "{other}");
        }
        assert!(task.starts_with("ab0000") && task.starts_with(&task.short()) && !task.starts_with("x"));
    }

    #[test]
    fn invalid_ids_are_refused() {
        for text in ["", "abc", "zzzzzzzzzzzzzzzzzzzzzzzzz", "000000000000000000000000A"] {
            assert!(from_base36(text).is_err(), "{text}");
        }
    }
}
