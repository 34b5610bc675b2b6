//! The endpoint that makes the node read its options and secrets again.

use super::caller::Caller;
use super::{AdminState, answer};
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use ringcached_report::ReloadReport;
use std::fmt;
use std::sync::Arc;
use tracing::info;

/// Reads the options and secrets of this node again. The error says what is wrong with them.
#[derive(Clone)]
pub struct Reload(Arc<dyn Fn() -> Result<ReloadReport, String> + Send + Sync>);

impl Reload {
    /// Wraps the function that does it.
    pub fn new(reload: impl Fn() -> Result<ReloadReport, String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(reload))
    }

    fn run(&self) -> Result<ReloadReport, String> {
        (self.0)()
    }
}

impl fmt::Debug for Reload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reload")
    }
}

/// Reads the options and secrets of this node again. If anything is wrong, nothing changes.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/reload",
    responses(
        (status = 200, body = ReloadReport),
        (status = 409, description = "An option or a secret is wrong")
    )
))]
pub(super) async fn reload(
    State(state): State<AdminState>,
    Extension(by): Extension<Caller>,
) -> Response {
    match state.reload.run() {
        Ok(report) => {
            info!("reload by {by}: {report}");
            answer::json(StatusCode::OK, &report)
        }
        Err(why) => answer::refusal(StatusCode::CONFLICT, &why),
    }
}
