//! The thread on which an embedded node reports to its program's `metrics` recorder. The recorder is
//! foreign code that may block or panic, so no thread that the node needs calls it.

use crate::statistics::host_metrics::HostMetrics;
use crate::wiring::NodeParts;
use metrics::with_recorder;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Short against the interval between scrapes, so that rates come out even.
const REPORT_PERIOD: Duration = Duration::from_secs(1);

/// Reports a node's metrics to the global recorder. Dropping it reports the final counts, and clears
/// the gauges.
#[derive(Debug)]
pub struct MetricsThread {
    /// The thread ends when this sender is dropped.
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl MetricsThread {
    pub(crate) fn start(node: &NodeParts, name: &str) -> io::Result<Self> {
        let (stop, stop_signal) = mpsc::channel();
        let statistics = Arc::clone(&node.statistics);
        let mut reported = HostMetrics::new(&node.settings.cluster_name, name);
        let thread = thread::Builder::new().name("metrics".to_owned()).spawn(move || {
            while let Err(RecvTimeoutError::Timeout) = stop_signal.recv_timeout(REPORT_PERIOD) {
                with_recorder(|host| reported.report(host, &statistics));
            }
            with_recorder(|host| {
                reported.report(host, &statistics);
                reported.finish(host);
            });
        })?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for MetricsThread {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the recorder is no failure of the node.
            let _ = thread.join();
        }
    }
}
