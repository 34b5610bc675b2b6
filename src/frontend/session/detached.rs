//! A session on its way to another worker.

use super::mux::{MuxPlace, MuxSession};
use super::{InputState, Lateness, Unfinished};
use ringcached_access::Gate;
use ringcached_connections::Pressure;
use ringcached_protocol::memcache::Protocol;

/// An [`InputState`] without waiting batches, which belong to their thread.
pub(super) struct DetachedSession {
    protocol: Option<Protocol>,
    searched: u32,
    answered: u32,
    skip_bytes: usize,
    limits_version: u16,
    is_overdue: bool,
    lateness: Lateness,
    gate: Option<Box<Gate>>,
    unfinished: Option<Unfinished<MuxPlace>>,
}

impl DetachedSession {
    /// Empties the state of a session that owes no replies.
    pub(super) fn take(state: &mut InputState) -> Self {
        let InputState {
            protocol,
            searched,
            answered,
            skip_bytes,
            limits_version,
            is_overdue,
            is_held: _,
            pressure: _,
            lateness,
            gate,
            unfinished,
            waiting,
        } = std::mem::take(state);
        debug_assert!(waiting.is_none(), "its replies would be lost");
        let unfinished = unfinished.map(|request| request.map_mux(|mux| mux.into_place()));
        Self {
            protocol,
            searched,
            answered,
            skip_bytes,
            limits_version,
            is_overdue,
            lateness,
            gate,
            unfinished,
        }
    }

    pub(super) fn into_state(self) -> InputState {
        let resume = |place| Box::new(MuxSession::at(place));
        InputState {
            protocol: self.protocol,
            searched: self.searched,
            answered: self.answered,
            skip_bytes: self.skip_bytes,
            limits_version: self.limits_version,
            is_overdue: self.is_overdue,
            is_held: false,
            pressure: Pressure::None,
            lateness: self.lateness,
            gate: self.gate,
            unfinished: self.unfinished.map(|request| Box::new(request.map_mux(resume))),
            waiting: None,
        }
    }
}

impl<M> Unfinished<M> {
    fn map_mux<N>(self, convert: impl FnOnce(M) -> N) -> Unfinished<N> {
        match self {
            Self::Value(head, began) => Unfinished::Value(head, began),
            Self::Dump(dump) => Unfinished::Dump(dump),
            Self::Watch(watcher) => Unfinished::Watch(watcher),
            Self::Mux(mux) => Unfinished::Mux(convert(mux)),
        }
    }
}
