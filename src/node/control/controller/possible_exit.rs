//! Ended processes of other nodes, as reported by the TCP stack of their machines.
//!
//! A closed connection and a refused port may also come from a proxy or a firewall. So the node is
//! probed once more over QUIC, and only a node that does not answer counts as down.

use super::effects::ControlEffect;
use super::state::{Controller, PossibleExit};
use super::transmit::ControlCall;
use ringcached_cluster::{Cause, LivenessNotice, MemberEvent};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::RingError;
use ringcached_wire::NodeGeneration;

impl Controller {
    /// Handles a report that the process of this generation has ended, and probes it.
    pub fn handle_process_exit(&mut self, ended: NodeGeneration, now: Timestamp) {
        // The probe repeats the latest flush that all nodes know of. Any answer proves that the node
        // is alive.
        let probe =
            self.effects.call(vec![ended.node], ControlCall::Flush(self.info.flush_floor), now);
        let until = now.after_ms(2 * self.cluster.hedge_after_ms(ended.node));
        self.possible_exits.push(PossibleExit { ended, probe, until });
        self.send_messages();
    }

    /// Reports nodes whose probe has failed as down. Others may take over their slots at once.
    pub(super) fn check_possible_exits(&mut self, now: Timestamp) -> Result<(), RingError> {
        let is_over = |exit: &mut PossibleExit| now >= exit.until || exit.probe.is_complete();
        let decided: Vec<PossibleExit> = self.possible_exits.extract_if(.., is_over).collect();
        for PossibleExit { ended, probe, .. } in decided {
            let NodeGeneration { node, generation } = ended;
            let is_current = self.members.find(node).is_some_and(|it| it.generation == generation);
            if !is_current || probe.is_accepted() {
                continue;
            }
            let cause = Cause::ProcessEnded;
            let down =
                MemberEvent::Down(LivenessNotice { node, generation, incarnation: 0, cause });
            self.handle_event(&down, now)?;
            // Gossip may have reported the node as down before, without knowing that its process
            // has ended.
            self.leases.ended(node);
            self.effects.push(ControlEffect::Ended(ended));
        }
        Ok(())
    }
}
