//! The controller's fixed timeouts and intervals.
//!
//! Timeouts that depend on the network are derived from the profile's detection time where they are used. The ones
//! here depend on how fast a busy machine reacts, or on what clients and operators would notice.

use std::time::Duration;

/// A follower answers a call about a ring phase within this time, if only with "not yet", and the coordinator waits
/// as long before it retries. A call that stayed open for much longer would count as unanswered.
pub(crate) const PHASE_POLL_PERIOD: Duration = Duration::from_millis(15);

/// A tick that is this late indicates a stall. Shorter delays are normal on a busy machine.
pub(crate) const LATE_TICK_THRESHOLD: Duration = Duration::from_millis(40);

/// A pause that clients hardly notice, and therefore the longest time for which a hand-over waits for the nodes to
/// apply its phase. It allows for four round trips between nodes that are 12 ms apart.
pub const BRIEF_PAUSE: Duration = Duration::from_millis(50);

/// The minimum timeout of a hand-over once all nodes have applied its phase. Each new owner then exchanges several
/// messages with every other node, so when many join at once, some message is nearly always late. If a node stalls at
/// that stage, the pause is still shorter than a failover, and within a proxy's deadline.
pub(crate) const APPLIED_HAND_OVER_TIMEOUT: Duration = Duration::from_millis(200);

/// How often the controller polls conditions for which it gets no event.
pub(crate) const POLL_PERIOD: Duration = Duration::from_millis(100);

/// The time within which a healthy node reacts to a message, even on a busy machine.
pub(crate) const REACTION_TIME_MAX: Duration = Duration::from_secs(1);

/// How often a message is repeated if it may have been lost, and no client waits for it.
pub(crate) const RESEND_PERIOD: Duration = Duration::from_secs(1);

/// How long a thread or a node must be silent before that indicates a problem. It leaves time for many
/// retransmissions.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a process takes to restart.
pub(crate) const RESTART_TIME: Duration = Duration::from_secs(2);

/// The time within which transient conditions, such as a lost link or a ring phase with little data, normally
/// resolve.
pub const SETTLING_TIME: Duration = Duration::from_secs(5);

/// How long a starting or stopping node waits for a peer before it carries on without that peer.
pub(crate) const PEER_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How often nodes compare their wall clocks.
pub(crate) const CLOCK_COMPARISON_PERIOD: Duration = Duration::from_secs(10);

/// How often a lasting problem is logged again.
pub(crate) const LOG_REPEAT_PERIOD: Duration = Duration::from_secs(60);

/// The longest lease that a node grants, whatever its peer asks for.
pub(crate) const LEASE_DURATION_MAX: Duration = Duration::from_secs(60);

/// The shortest pause between two rounds of anti-entropy.
pub(crate) const ANTI_ENTROPY_PERIOD: Duration = Duration::from_secs(240);

/// How long a node that is gone is remembered. During this time a failed node is still contacted, and one that has
/// left is still listed.
pub(crate) const DEPARTURE_RETENTION: Duration = Duration::from_secs(3600);
