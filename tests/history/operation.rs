//! What a client asked of one key, and what it learned from the reply.

/// A request for one key, and its result. Times without a unit are on any scale that orders events.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client that sent it.
    pub client: usize,
    /// What it asked for.
    pub command: Command,
    /// How it was sent.
    pub form: Form,
    /// The TTL of an item that it stores or creates: 0 for none, -1 for already expired.
    pub ttl: i64,
    /// Requests with equal `batch` were sent together.
    pub batch: u64,
    /// Its place in the batch.
    pub position: usize,
    /// When it was sent.
    pub began: u64,
    /// When the client read the reply, or gave up.
    pub ended: u64,
    /// `began` in milliseconds.
    pub began_ms: u64,
    /// `ended` in milliseconds.
    pub ended_ms: u64,
    /// Until when a request with an unknown result may still be executed, if there is a limit.
    pub deadline: Option<u64>,
    /// `None` if the result is unknown.
    pub done: Option<Done>,
}

impl Operation {
    /// The latest time at which the operation can take effect.
    pub(crate) fn latest_end(&self) -> u64 {
        if self.done.is_some() { self.ended } else { self.deadline.unwrap_or(u64::MAX) }
    }

    /// Whether its reply says that it wrote.
    #[must_use]
    pub fn has_written(&self) -> bool {
        self.done.as_ref().is_some_and(|done| done.wrote)
    }

    /// Whether it wrote, or may still write.
    pub(crate) fn may_write(&self) -> bool {
        self.done.as_ref().is_none_or(|done| done.wrote)
    }

    /// Whether it would have changed an item, but its reply says that there is none. The client
    /// then believes that nothing is cached, so this counts as a delete.
    pub(crate) fn has_found_nothing(&self) -> bool {
        let is_read = matches!(self.command, Command::Get { .. } | Command::GetAndTouch { .. });
        !is_read && !self.has_written() && self.observed() == Some(&Observed::Nothing)
    }

    /// Whether it tries to create a counter or to add one to it.
    pub(crate) fn is_increment(&self) -> bool {
        matches!(
            self.command,
            Command::Increment { .. } | Command::Add { .. } | Command::Cas { .. }
        )
    }

    /// The value of a counter that it wrote or read.
    pub(crate) fn count(&self) -> Option<u64> {
        match (&self.command, self.observed()?) {
            (Command::Add { value } | Command::Cas { value, .. }, _) if self.has_written() => {
                Some(*value)
            }
            // A stored number never gets shorter: it is padded with spaces.
            (_, Observed::Value(text)) => text.trim_end().parse().ok(),
            _ => None,
        }
    }

    /// What it found, if its result is known.
    #[must_use]
    pub fn observed(&self) -> Option<&Observed> {
        self.done.as_ref().map(|done| &done.observed)
    }

    /// The version of the item afterwards, if the reply has it.
    #[must_use]
    pub fn version(&self) -> Option<u64> {
        self.done.as_ref()?.version
    }
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            client, command, form, ttl, batch, position, ended_ms, began, ended, done, ..
        } = self;
        let ended = if done.is_some() { format!("{ended}") } else { "?".to_owned() };
        write!(
            f,
            "[{began}..{ended} until {ended_ms} ms, client {client}, {batch}/{position}: {form:?} {command:?}, TTL {ttl} -> "
        )?;
        match done {
            Some(Done { observed, wrote, version }) => {
                write!(f, "{observed:?} {wrote} {version:?}]")
            }
            None => f.write_str("unknown]"),
        }
    }
}

/// The protocol form of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A text command such as `set`.
    Classic,
    /// There is no reply, whatever the result.
    Noreply,
    /// A meta command such as `ms`.
    Meta,
    /// There is no reply on success, or on a miss if the request reads.
    Quiet,
}

/// What a request asks for.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "these are memcached's commands and their arguments")]
pub enum Command {
    Set {
        value: u64,
    },
    Add {
        value: u64,
    },
    Replace {
        value: u64,
    },
    /// Stores if the item still has this CAS token.
    Cas {
        token: u64,
        value: u64,
    },
    Delete,
    /// Reads with or without the CAS token.
    Get {
        token: bool,
    },
    GetAndTouch {
        token: bool,
        seconds: u64,
    },
    Touch {
        seconds: u64,
    },
    /// In the meta form it creates a missing counter with the value `initial`.
    Increment {
        initial: Option<u64>,
    },
    /// Adds a piece at one end.
    Extend {
        front: bool,
        piece: u64,
    },
    Flush {
        delay: u64,
    },
}

/// The known result of a request.
#[derive(Clone, Debug)]
pub struct Done {
    /// What it found.
    pub observed: Observed,
    /// Whether it changed the value.
    pub wrote: bool,
    /// The version of the item afterwards.
    pub version: Option<u64>,
}

impl Done {
    /// What the first word of a reply without a value says, or `None` if it makes no sense for this
    /// command. `version` is the CAS token that came with it.
    #[must_use]
    pub fn from_status(command: &Command, status: &str, version: Option<u64>) -> Option<Self> {
        Some(match (command, status) {
            (Command::Increment { .. }, count) if count.parse::<u64>().is_ok() => {
                Self { observed: Observed::Value(count.into()), wrote: true, version }
            }
            (Command::Add { .. }, "NOT_STORED" | "NS")
            | (Command::Cas { .. }, "EXISTS" | "EX")
            | (Command::Touch { .. }, "TOUCHED") => Self::unchanged(Observed::Something),
            (Command::Replace { .. } | Command::Extend { .. }, "NOT_STORED" | "NS")
            | (_, "NOT_FOUND" | "NF") => Self::unchanged(Observed::Nothing),
            (Command::Increment { .. }, _) => return None,
            (_, "STORED" | "HD" | "DELETED" | "OK") => Self::written(command, version),
            _ => return None,
        })
    }

    /// The result of a write that succeeded.
    #[must_use]
    pub fn written(command: &Command, version: Option<u64>) -> Self {
        let observed = match command {
            Command::Add { .. } => Observed::Nothing,
            Command::Replace { .. } | Command::Delete => Observed::Something,
            Command::Cas { token, .. } => Observed::Version(*token),
            _ => Observed::NotRead,
        };
        Self { observed, wrote: true, version }
    }

    /// The result of a request that wrote nothing.
    #[must_use]
    pub const fn unchanged(observed: Observed) -> Self {
        Self { observed, wrote: false, version: None }
    }
}

/// What a request found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The request did not look.
    NotRead,
    /// No item.
    Nothing,
    /// An item whose value is unknown.
    Something,
    /// An item with this value.
    Value(String),
    /// The item with this version.
    Version(u64),
}

/// A flush that took effect between `began` and `latest_end`.
#[derive(Clone, Copy, Debug)]
pub struct Flush {
    /// When it was sent.
    pub began: u64,
    /// `u64::MAX` as long as the end is unknown.
    pub latest_end: u64,
    /// Whether the flush certainly took effect by `latest_end`.
    pub is_certain: bool,
    /// How far it moves versions ahead of the clocks.
    pub ahead_ms: u64,
}
