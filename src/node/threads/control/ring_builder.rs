//! Builds ring tables on a thread of its own.

use super::events::{ControlEvent, EventQueue};
use crate::shutdown::StopOnPanic;
use ringcached_cluster::RingBuild;
use std::sync::Arc;
use std::thread;

/// Builds ring tables on a new thread, and puts them into `events`. The thread has normal priority,
/// because its work is short and the whole ring change waits for it.
pub(crate) fn start_build(build: RingBuild, events: &Arc<EventQueue>, guard: StopOnPanic) {
    let task = build.clone();
    let to = Arc::clone(events);
    let run = move || {
        // Without the tables, this node would never apply another ring.
        let _guard = guard;
        to.put(ControlEvent::RingsBuilt(task.build().into()));
    };
    if thread::Builder::new().name("ring-builder".to_owned()).spawn(run).is_err() {
        events.put(ControlEvent::RingsBuilt(build.build().into()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::node_of;
    use crate::wiring::NodeHost;
    use ringcached_cluster::{ClusterId, ClusterSettings, RingPhase, RingState};
    use ringcached_ring::{Layout, Node, NodeId};

    #[test]
    fn the_built_tables_are_reported() {
        let me = NodeId(1);
        let layout = Layout { slot_bits: 8, ..Layout::default() };
        let rings = RingState::bootstrap(
            ClusterId { generation: 1, founder: me },
            vec![Node::new(me)],
            ClusterSettings::with_copies(2),
        );
        let rings = RingState { phase: RingPhase::Fill, ..rings };
        let events = Arc::new(EventQueue::new(&node_of(&[me], &Arc::default())));
        start_build(
            RingBuild { me, layout, known: None, rings },
            &events,
            NodeHost::default().shutdown.on_panic(),
        );
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(events.wait());
        let Some(ControlEvent::RingsBuilt(built)) = events.take().pop_front() else {
            panic!("unexpected event")
        };
        assert!(built.applied.is_ok());
    }
}
