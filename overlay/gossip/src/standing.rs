//! The known status of a member. The values are ordered, so that all nodes reach the same result, no matter in which
//! order updates arrive.

/// Whether a member is considered alive. With equal incarnations, the higher status wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    #[default]
    Alive,
    /// Some nodes could not reach the member. It can still refute this.
    Suspect,
    /// The member did not refute the suspicion in time.
    Dead,
    /// The member itself announced that it is leaving.
    Left,
}

/// The latest known status of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// A number that the member increases each time it refutes a suspicion.
    pub incarnation: u32,
    pub status: Status,
    /// Whether there was any message from or about the member since this process started. Otherwise, this node knows
    /// the member only from the roster.
    pub is_heard: bool,
}

impl Standing {
    /// Returns whether an update is newer than the known status: it has a higher incarnation, or the same incarnation
    /// and a higher status.
    pub fn is_news(&self, incarnation: u32, status: Status) -> bool {
        (incarnation, status) > (self.incarnation, self.status)
    }

    /// Returns whether the member is alive or suspected, and therefore receives probes and updates.
    pub fn is_live(&self) -> bool {
        self.status < Status::Dead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_higher_incarnation_can_improve_a_status() {
        use Status::{Alive, Dead, Left, Suspect};
        for (held, told, is_news) in [
            ((0, Alive), (0, Alive), false),
            ((0, Alive), (0, Suspect), true),
            ((0, Suspect), (0, Alive), false),
            ((0, Suspect), (1, Alive), true),
            ((1, Alive), (0, Dead), false),
            ((1, Suspect), (1, Dead), true),
            ((1, Dead), (1, Suspect), false),
            ((1, Dead), (2, Alive), true),
            ((1, Dead), (1, Left), true),
            ((1, Left), (1, Dead), false),
        ] {
            let standing = Standing { incarnation: held.0, status: held.1, is_heard: true };
            assert_eq!(standing.is_news(told.0, told.1), is_news, "{held:?} told {told:?}");
        }
    }
}
