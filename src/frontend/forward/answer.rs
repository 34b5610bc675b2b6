//! The end of a deferred request, and what the mirrors learn from it.

use super::call::ExecuteCall;
use super::mirrored_write;
use super::requests::DeferredRequests;
use ringcached_calls::Value;
use ringcached_protocol::item::{Failure, ItemFacts, Outcome, Response};
use ringcached_replication::{FetchedItem, Mirror, Worker};
use ringcached_wire::{Reply, Role};
use std::rc::Rc;
use std::sync::Arc;

/// The result of a deferred request.
#[derive(Debug)]
pub(crate) struct Answer {
    /// The call that has the reply, and its position there.
    result: Result<(Rc<ExecuteCall>, usize), NoReply>,
    was_forwarded: bool,
    /// The mirror that has the value, if the reply has only confirmed it.
    revalidated: Option<Arc<Mirror>>,
}

/// Why no reply is passed on to the client.
#[derive(Clone, Copy, Debug)]
pub(super) enum NoReply {
    Failed(Failure),
    /// The read has to miss.
    Hidden,
    /// The client has no room for a value of this length.
    TooLong(usize),
}

impl Answer {
    /// The answer to one of these requests.
    pub(super) fn new(
        requests: &DeferredRequests,
        number: usize,
        result: Result<(Rc<ExecuteCall>, usize), NoReply>,
    ) -> Self {
        let was_forwarded = requests.was_forwarded(number);
        let mut answer = Self { result, was_forwarded, revalidated: None };
        if let Some(fetch) = requests.mirror_fetch(number)
            && requests.reads(number)
            && let Ok(Reply::ForMirror(_, None, _)) = answer.reply()
        {
            answer.revalidated = fetch.held().cloned();
        }
        answer
    }

    /// The response, with its value if one was wanted and found.
    pub(crate) fn result(&self) -> Result<(Response, Option<Value<'_>>), Failure> {
        match self.reply()? {
            Reply::Done(response, value) => Ok((response, value)),
            Reply::ForMirror(response, value, _) => {
                Ok((response, value.or_else(|| Some(self.revalidated.as_ref()?.value()))))
            }
            _ => unreachable!("only a response counts as an answer"),
        }
    }

    /// The length of the value, if the read was not executed because its client has no room for that.
    pub(crate) fn excess_len(&self) -> Option<usize> {
        if let Err(NoReply::TooLong(value_len)) = self.result { Some(value_len) } else { None }
    }

    fn reply(&self) -> Result<Reply<Value<'_>>, Failure> {
        let (call, position) = match &self.result {
            Ok(answered) => answered,
            Err(NoReply::Failed(failure)) => return Err(*failure),
            Err(NoReply::TooLong(_)) => return Err(Failure::NoMemory),
            Err(NoReply::Hidden) => return Ok(Reply::Done(Response::NOT_FOUND, None)),
        };
        let reply = call.outcome().and_then(|outcome| outcome.replies()?.get(*position));
        Ok(reply.expect("only a reply counts as an answer"))
    }

    /// Makes, renews or removes the mirror of the key, or notes that it may be worth one.
    pub(super) fn update_mirror(
        &self,
        requests: &DeferredRequests,
        number: usize,
        worker: &Worker,
    ) {
        if !requests.reads(number) {
            return mirrored_write::abandon(requests, number, worker);
        }
        let (Ok((call, _)), Ok((response, value))) = (&self.result, self.result()) else { return };
        let found = may_be_mirrored(&response).zip(value);
        let Some(fetch) = requests.mirror_fetch(number) else {
            if let Some((facts, _)) = found
                && self.was_forwarded
            {
                let hash = requests.hash(number);
                worker.mirrors().record_forwarded(hash, facts.cas, facts.value_len, worker.store());
            }
            return;
        };
        let key = requests.get(number).key;
        match (found, self.reply()) {
            (Some((facts, value)), Ok(Reply::ForMirror(_, _, terms))) => {
                let item = FetchedItem { source: call.target().node, facts, terms, value };
                worker.mirrors().keep(key, fetch, &item, worker.store());
            }
            _ => worker.mirrors().remove(key.hash),
        }
    }

    /// Whether another node was asked.
    pub(crate) fn was_forwarded(&self) -> bool {
        self.was_forwarded
    }

    /// Whether the value did not have to be sent, because this node has a mirror of it.
    pub(crate) fn was_revalidated(&self) -> bool {
        self.revalidated.is_some()
    }

    /// Whether an owner has answered from its copy, without being asked as the primary.
    pub(crate) fn is_from_copy(&self) -> bool {
        self.result.as_ref().is_ok_and(|(call, _)| call.target().role != Role::Primary)
    }
}

/// The item of a response, unless it is being recached. Only its primary knows how that stands.
fn may_be_mirrored(response: &Response) -> Option<ItemFacts> {
    let is_plain = response.outcome == Outcome::Found { won: false, lost: false };
    response.item.filter(|facts| is_plain && !facts.is_stale)
}
