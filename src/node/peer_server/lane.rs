//! The lane of a worker: its own QUIC endpoint for links to other nodes. It handles the requests of
//! other nodes, and their replies to this worker's clients, on the worker's own thread.

use super::executor::{ControlMessage, InvalidMessage, PeerExecutor};
use crate::clock::now;
use crate::observe::repeated_lines::REFUSED_CONNECTION;
use crate::router::Router;
use crate::shared::{Shared, StopOnPanic};
use bytes::Bytes;
use ringcached_links::{Lane, Link, LinkRefusal, PeerHandler};
use ringcached_ring::NodeId;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::Notify;
use tracing::error;

/// Serves the links of a lane until the control thread ends it.
pub(crate) async fn serve(lane: Lane, shared: Arc<Shared>, worker: usize) {
    let _guard = StopOnPanic(Arc::clone(&shared));
    let ready = Arc::new(Notify::new());
    let notify = Arc::clone(&ready);
    let router = Rc::new(Router::new(&shared, worker));
    let executor = PeerExecutor::new(Rc::clone(&router), move || notify.notify_one());
    let handler = Rc::new(LaneHandler { router, executor: executor.into() });
    let run = lane.run(Rc::clone(&handler) as Rc<dyn PeerHandler>);
    let finish = async {
        loop {
            ready.notified().await;
            handler.executor.borrow_mut().finish_jobs();
        }
    };
    let ended = tokio::select! {
        ended = run => ended,
        never = finish => never,
        () = handler.router.rpc().timers().run(now) => unreachable!("the timers run for ever"),
    };
    if let Err(error) = ended {
        // The control thread accepts the connections of this lane instead.
        error!("worker {worker} cannot listen for other nodes: {error}");
    }
}

struct LaneHandler {
    router: Rc<Router>,
    executor: RefCell<PeerExecutor>,
}

impl PeerHandler for LaneHandler {
    fn linked(&self, link: Arc<Link>) {
        self.router.cluster().linked(&link);
    }

    fn frame(&self, link: &Arc<Link>, frame: &[u8]) {
        end_unless_valid(link, &self.executor.borrow_mut().frame(link, frame));
    }

    fn large_buffer(&self, bytes: usize) -> Vec<u8> {
        self.router.shared().store.value_buffer(bytes)
    }

    fn large_frame(&self, link: &Arc<Link>, frame: Vec<u8>) {
        // The buffer returns to the store once the last of its values has been sent on.
        let frame = Bytes::from_owner(self.router.shared().store.share(frame));
        end_unless_valid(link, &self.executor.borrow_mut().large_frame(link, &frame));
    }

    fn idle(&self, _link: &Arc<Link>) {
        self.executor.borrow_mut().finish_jobs();
    }

    fn partial_frame(&self, link: &Arc<Link>) {
        self.router.rpc().note_progress(link, now());
    }

    fn unlinked(&self, link: &Arc<Link>) {
        self.router.cluster().unlinked(link);
    }

    fn refused(&self, addr: SocketAddr, refusal: &LinkRefusal) {
        self.router.shared().refusals.warn(REFUSED_CONNECTION, addr, &refusal.to_string(), now());
    }

    fn cannot_connect(&self, node: NodeId, addr: SocketAddr, why: &LinkRefusal) -> bool {
        self.router.shared().log_failed_connection(node, addr, why)
    }
}

fn end_unless_valid(link: &Link, handled: &Result<Option<ControlMessage>, InvalidMessage>) {
    match handled {
        Ok(None) => {}
        Ok(Some(_)) => link.end("it sent a cluster message on a link that is only for requests"),
        Err(InvalidMessage) => link.end("it sent an invalid message"),
    }
}
