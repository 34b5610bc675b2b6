//! Ends the links of nodes whose certificates are no longer accepted.
//!
//! TLS checks a certificate only once, so whoever had a leaked secret would keep their links for ever.
//! But after a rotation, the links of all honest nodes were made with the old secret too, and ending
//! them would fail requests. So the node at the other end is asked to confirm the link, over a new
//! connection, for which it needs a certificate that is accepted now.
//!
//! A lane's links take turns. A handshake needs milliseconds of CPU time, on the thread that also serves requests or renews
//! leases. In a large cluster, all of them at once would stall a node for so long that the others fence it.

use crate::RunningLane;
use crate::connection::PeerConnection;
use crate::link::Link;
use crate::refusal::LinkRefusal;
use crate::run::{REDIAL_BACKOFF_MS, connect};
use ringcached_wire::{Hello, LinkId};
use std::time::Duration;
use tokio::time::sleep;

/// How many times an unresponsive node is asked to confirm a link. It may be busy with the other nodes' handshakes.
const CONFIRM_ATTEMPTS_MAX: u32 = 3;

/// The time between the confirmations of two links of a lane.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(100);

/// All confirmations start within this time. Otherwise an intruder could postpone its turn by opening many links.
const CONFIRM_WINDOW: Duration = Duration::from_secs(10);

/// The ID of the link on a connection, which is derived from the keys of that connection (RFC 5705).
pub(crate) fn link_id(connection: &PeerConnection) -> LinkId {
    let mut id = LinkId::default();
    let exported =
        connection.with_tls(|tls| tls.export_keying_material(&mut id, b"ringcached link id", b""));
    exported.expect("the handshake is over, and the ID is short");
    id
}

/// Completes, with a reason for the log, once the peer is no longer trusted. The peer is checked after each renewal of
/// this node's certificate, and also at the start, because the link's handshake may have begun before the last renewal.
pub(crate) async fn until_distrusted(
    running: &RunningLane,
    link: &Link,
    connection: &PeerConnection,
) -> &'static str {
    let mut credentials = running.shared.credentials.subscribe();
    loop {
        let is_trusted = connection
            .with_tls(|tls| credentials.borrow_and_update().certificate.trusts_peer_of(tls));
        if !is_trusted {
            let me = running.shared.config.hello.node;
            let (position, count) = running.shared.registry.position_of(link, me);
            sleep(confirmation_delay(position, count)).await;
            if !peer_confirms_link(running, connection).await {
                return "the node has no certificate that is still accepted";
            }
        }
        credentials.changed().await.expect("the lane has the sender");
    }
}

fn confirmation_delay(position: usize, count: usize) -> Duration {
    CONFIRM_INTERVAL.min(CONFIRM_WINDOW / count.max(1) as u32) * position as u32
}

async fn peer_confirms_link(running: &RunningLane, connection: &PeerConnection) -> bool {
    let link_to_verify = Some(link_id(connection));
    let question =
        Hello { link_to_verify, ..running.shared.hello(running.shared.config.hello.lane) };
    for attempt in 0..CONFIRM_ATTEMPTS_MAX {
        match connect(running, connection.remote_address(), &question).await {
            Ok(answer) => return answer.peer_hello.link_to_verify == link_to_verify,
            Err(LinkRefusal::Unreachable(_)) => {
                sleep(Duration::from_millis(REDIAL_BACKOFF_MS.start() << attempt)).await;
            }
            Err(_) => break,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmations_are_spread_out_but_never_beyond_the_window() {
        assert_eq!(confirmation_delay(3, 4), 3 * CONFIRM_INTERVAL);
        assert_eq!(confirmation_delay(5000, 10_000), CONFIRM_WINDOW / 2);
        assert!(confirmation_delay(9999, 10_000) < CONFIRM_WINDOW);
    }
}
