//! The thread for bulk transfers: it sends slots to other nodes and receives theirs. It has a
//! socket of its own, so that no request waits behind them.
//!
//! The thread also purges the slots that the node has given up. It runs at low priority, so it takes
//! what CPU time the workers leave.

use super::priority::lower_priority;
use crate::clock::now;
use crate::peer_server::lane;
use crate::replication::transfer::{NextStep, SlotTransfer};
use crate::shared::{Shared, StopOnPanic};
use ringcached_links::{Lane, LaneLinks};
use std::io;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle};
use tokio::runtime::{Builder, LocalOptions};
use tokio::task::yield_now;
use tokio::time::timeout;
use tracing::error;

/// Starts the thread, which ends when its lane does.
pub(crate) fn start(
    lane: Lane,
    peers: Arc<LaneLinks>,
    shared: Arc<Shared>,
) -> io::Result<JoinHandle<()>> {
    let run = move || {
        lower_priority();
        let builder =
            Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
        match builder {
            Ok(runtime) => runtime.block_on(serve(lane, peers, shared)),
            Err(why) => error!("slot transfers cannot start: {why}"),
        }
    };
    thread::Builder::new().name("transfer".to_owned()).spawn(run)
}

async fn serve(lane: Lane, peers: Arc<LaneLinks>, shared: Arc<Shared>) {
    let _guard = StopOnPanic(Arc::clone(&shared));
    let worker = shared.transfer_worker();
    tokio::select! {
        () = lane::serve(lane, Arc::clone(&shared), worker) => {}
        () = transfer_slots(peers, &shared) => {}
        () = Arc::clone(&shared).keep_beating(worker) => {}
    }
}

/// Transfers slots to other nodes for as long as the thread runs.
async fn transfer_slots(peers: Arc<LaneLinks>, shared: &Arc<Shared>) {
    let cluster = &shared.cluster;
    let waker = Waker::from(Arc::new(TransferWaker(Arc::clone(shared))));
    let mut transfer = SlotTransfer::new(shared, Some(peers));
    loop {
        match transfer.step(now(), &waker) {
            NextStep::AtOnce => yield_now().await,
            NextStep::After(wait) => drop(timeout(wait, cluster.transfers.woken()).await),
            NextStep::WhenWoken => cluster.transfers.woken().await,
        }
    }
}

/// Makes the transfer loop look for work again.
struct TransferWaker(Arc<Shared>);

impl Wake for TransferWaker {
    fn wake(self: Arc<Self>) {
        self.0.cluster.transfers.wake();
    }
}
