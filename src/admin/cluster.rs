//! Endpoints that show the whole cluster, and parts of it.

use super::{AdminState, answer};
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use ringcached_protocol::item::{Key, uri_decoded};
use ringcached_report::ClusterReport;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The last report of the cluster, and when the node began to make it.
#[derive(Debug, Default)]
pub(super) struct LastReport(Mutex<Option<(Instant, Arc<ClusterReport>)>>);

impl AdminState {
    /// The present report of the cluster. Requests that wait at the same time share one, so many
    /// readers cost the nodes little more than one.
    pub(super) async fn cluster_report(&self) -> Arc<ClusterReport> {
        let asked = Instant::now();
        let mut last = self.last_report.0.lock().await;
        match &*last {
            Some((began, report)) if *began >= asked => Arc::clone(report),
            _ => {
                let began = Instant::now();
                let report = Arc::new(self.status.cluster_report().await);
                *last = Some((began, Arc::clone(&report)));
                report
            }
        }
    }
}

/// The cluster: health, problems, members, traffic, hot keys, slow requests and events.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster", responses((status = 200, body = ClusterReport))))]
pub(super) async fn cluster(State(state): State<AdminState>) -> Response {
    answer::json(StatusCode::OK, &*state.cluster_report().await)
}

/// The owners of evenly spaced slots, to draw the ring.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ring", responses((status = 200, body = ringcached_report::RingMap))))]
pub(super) async fn ring(State(state): State<AdminState>) -> Response {
    answer::json(StatusCode::OK, &state.status.ring_map())
}

/// Where a key lives, and which copy each of its owners has.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/keys/{key}",
    params(("key" = String, Path, description = "The key, encoded as in a URI")),
    responses((status = 200, body = ringcached_report::KeyReport), (status = 400, description = "No valid key"))
))]
pub(super) async fn key(State(state): State<AdminState>, uri: Uri) -> Response {
    let key = uri.path().strip_prefix(KEYS_PATH).and_then(uri_decoded);
    match key.filter(|key| Key::new(key).is_ok()) {
        Some(key) => answer::json(StatusCode::OK, &state.status.key_report(&key).await),
        None => {
            answer::refusal(StatusCode::BAD_REQUEST, "a key has 1 to 250 bytes, without spaces")
        }
    }
}

/// The path of a key begins with this.
const KEYS_PATH: &str = "/v1/keys/";
