//! The kinds of consequences that a change can have, and the table that says what rswarm does about each.

/// The author of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// A user or a script, with any client.
    Person,
    /// The leader, with a commit that no user has agreed to. Nobody reads its warnings in time.
    Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    Ignore,
    Warn,
    /// A client at a terminal asks before the change.
    Ask,
    Refuse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// A path gets other data or a second writer. People get [`Self::Data`] for the cases that are certain.
    OtherData,
    /// A database leaves its data behind. The same change also has [`Self::Data`].
    LeftDatabase,
    /// Data stays behind, splits or gets several writers, or visitors get errors.
    Data,
    /// Backups, standby copies, failover or the limit of one writer end.
    EndedProtection,
    /// The project was renamed, or writes the folder of another one.
    Project,
    /// A port opens further, or its list has no effect.
    Ports,
    /// Deployers lose the stack, or their stack limits a new service.
    Roles,
    /// A part of the change has no effect.
    NoEffect,
    /// The next commit will undo the change, or a rollback undoes more than one.
    Undone,
}

impl Code {
    pub fn reaction(self, asker: Asker) -> Reaction {
        use Reaction::{Ask, Ignore, Refuse, Warn};
        let (for_person, for_commit) = match self {
            Self::LeftDatabase => (Ask, Ignore),
            Self::Data | Self::EndedProtection => (Warn, Refuse),
            Self::OtherData => (Ignore, Refuse),
            Self::Project | Self::Ports | Self::Roles | Self::NoEffect | Self::Undone => (Warn, Warn),
        };
        match asker {
            Asker::Person => for_person,
            Asker::Commit => for_commit,
        }
    }
}
