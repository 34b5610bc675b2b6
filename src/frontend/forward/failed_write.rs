//! Sees to it that a `set` or a `delete` that has no answer leaves no older value.

use super::dispatcher::Dispatcher;
use super::requests::State;
use ringcached_protocol::item::Op;
use ringcached_wire::WriteTag;

/// Does what is owed for a request that has ended in this state. Call it once for each request, in their
/// order.
#[inline]
pub(super) fn settle(dispatcher: &Dispatcher, number: usize, state: &State) {
    if !matches!(state, State::Answered(..)) {
        // A proxy cleans up itself, and only it knows whether the write has succeeded through another node.
        let is_proxied = dispatcher.clock().has_own_deadline();
        if dispatcher.requests().outdates_item(number) && !is_proxied {
            hide_and_remove(dispatcher, number);
        }
    } else if !dispatcher.worker().removals().is_empty() {
        drop_needless_removal(dispatcher, number);
    }
}

#[cold]
fn drop_needless_removal(dispatcher: &Dispatcher, number: usize) {
    let requests = dispatcher.requests();
    let removals = dispatcher.worker().removals();
    let WriteTag { id, attempt } = requests.tag(number);
    if attempt.is_removal() {
        removals.finish(requests.hash(number), id);
    } else if requests.discards_value(number) {
        removals.supersede(requests.hash(number), requests.parsed_at());
    }
}

#[cold]
fn hide_and_remove(dispatcher: &Dispatcher, number: usize) {
    let requests = dispatcher.requests();
    let worker = dispatcher.worker();
    let WriteTag { id, attempt } = requests.tag(number);
    for later in requests.after(number) {
        let is_answered = requests.is_answered(later);
        if requests.discards_value(later) {
            // That one has either done the job, or is going to end up here too.
            if is_answered {
                worker.removals().finish(requests.hash(number), id);
            }
            return;
        }
        if requests.reads(later) || is_answered && matches!(requests.get(later).op, Op::Get(_)) {
            requests.set_state(later, State::Hidden);
        }
    }
    if attempt.is_removal() {
        return;
    }
    // An earlier write of the batch may have been executed at any time until now.
    let is_write =
        |earlier| !requests.reads(earlier) && !requests.tag(earlier).attempt.is_removal();
    let follows_write = requests.before(number).any(is_write);
    let accepted = if follows_write { worker.clock().now() } else { requests.parsed_at() };
    worker.removals().add(requests.get(number).key, id, accepted);
}
