//! Reads an input as a script for a small cluster.
//!
//! Random bytes are rarely a message that suits a node's state. So real nodes talk to each other,
//! and the script adds messages of its own and damages theirs. Each step begins with `\n#` and a
//! letter.

use std::iter::repeat_n;
use std::time::Duration;

pub(crate) const TICK: Duration = Duration::from_millis(50);

/// Enough to form a cluster and then declare a node down.
const STEPS_MAX: usize = 150;

#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    /// `t`, once for each dot after it: time passes, and messages are delivered.
    Tick,
    /// `m`: the first node gets this message from the second.
    Message(&'a [u8]),
    /// `d`: a later message is damaged.
    Damage(Damage<'a>),
    /// `r`: the first node gets these bytes from outside the cluster.
    Request(&'a [u8]),
    /// `p`: a network partition begins or ends.
    Partition,
    /// `o`: the first node declares the second down, or the second returns from that outage.
    Outage,
    /// `f`: the first node's values move to flash, and its disk is in this state from now on.
    Flash(DiskState),
}

/// Picked by the byte after the `f`, where the digits count from the first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskState {
    Sound,
    Hung,
    Failing,
    Corrupt,
}

/// Bytes that overwrite part of the next message of one kind.
#[derive(Clone, Copy)]
pub(crate) struct Damage<'a> {
    kind: u8,
    offset: u8,
    bytes: &'a [u8],
}

pub(crate) fn steps(input: &[u8]) -> impl Iterator<Item = Step<'_>> {
    let steps = crate::split(input, b"\n#").filter_map(|step| {
        Some(match step {
            // If any byte counted, most mutations would turn some message into a hundred slow ticks.
            [b't', rest @ ..] => {
                repeat_n(Step::Tick, rest.iter().take_while(|&&byte| byte == b'.').count())
            }
            [b'm', message @ ..] => repeat_n(Step::Message(message), 1),
            &[b'd', kind, offset, ref bytes @ ..] => {
                repeat_n(Step::Damage(Damage { kind, offset, bytes }), 1)
            }
            [b'r', request @ ..] => repeat_n(Step::Request(request), 1),
            [b'p', ..] => repeat_n(Step::Partition, 1),
            [b'o', ..] => repeat_n(Step::Outage, 1),
            [b'f', state, ..] => {
                use DiskState::{Corrupt, Failing, Hung, Sound};
                repeat_n(Step::Flash([Sound, Hung, Failing, Corrupt][usize::from(state % 4)]), 1)
            }
            _ => return None,
        })
    });
    steps.flatten().take(STEPS_MAX)
}

/// Applies the pending damage that is meant for this message, whose first byte is its kind.
pub(crate) fn apply_damage(pending: &mut Vec<Damage<'_>>, message: &mut [u8]) {
    let kind = message[0];
    for damage in pending.extract_if(.., |damage| damage.kind == kind) {
        for (byte, new) in message.iter_mut().skip(damage.offset.into()).zip(damage.bytes) {
            *byte = *new;
        }
    }
}
