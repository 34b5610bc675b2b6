//! Fetches the values that a batch had no room for, a window at a time. Writes whose copies had no
//! room are sent again in the same way.

use super::dispatcher::Dispatcher;
use super::requests::State;
use super::retry::finish_round;
use ringcached_calls::REPLY_BYTES_HIGH;
use ringcached_connections::Reserved;

/// Sends the first postponed requests again, once there is memory for their values. The result is
/// that memory.
pub(super) async fn fetch_window(dispatcher: &Dispatcher) -> Reserved {
    let requests = dispatcher.requests();
    let mut window = Vec::new();
    let mut bytes = 0;
    for number in 0..requests.len() {
        let State::Postponed { value_len } = *requests.state(number) else { continue };
        if !window.is_empty() && bytes + value_len > REPLY_BYTES_HIGH {
            break;
        }
        window.push((number, value_len));
        bytes += value_len;
    }
    // The copies take the primary's memory, not this node's.
    let copies = window.iter().filter(|&&(number, _)| !requests.wants_value(number));
    let copy_bytes: usize = copies.map(|(_, value_len)| value_len).sum();
    let _turn = if copy_bytes > 0 {
        Some(dispatcher.worker().copy_memory().take_turn().await)
    } else {
        None
    };
    let memory = dispatcher.worker().rpc().reply_memory();
    let room =
        memory.reserve(bytes - copy_bytes, async || dispatcher.clock().sleep_ms(1).await).await;
    for (number, room_bytes) in window {
        requests.set_state(number, State::Open { room_bytes });
    }
    finish_round(dispatcher, dispatcher.later_round()).await;
    room
}
