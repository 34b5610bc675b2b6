//! The endpoint that dismisses a dead node, so that the cluster no longer misses it.

use super::caller::Caller;
use super::{AdminState, answer};
use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use ringcached_report::MemberReport;
use serde::Serialize;

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Dismissal {
    /// The name of the node that was dismissed.
    name: String,
    /// Whether the node still owns keys. It is then listed until the grace period is over.
    owns_keys: bool,
}

/// Stops listing a node that died and will not return. All other nodes follow within seconds.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/members/{name}/dismiss",
    params(("name" = String, Path, description = "The node's name, percent-encoded")),
    responses((status = 200, body = Dismissal), (status = 409, description = "No dead node has this name"))
))]
pub(super) async fn dismiss(
    State(state): State<AdminState>,
    Extension(by): Extension<Caller>,
    Path(name): Path<String>,
) -> Response {
    // A node that started after the death learns of it from the reports of the others.
    let report = state.cluster_report().await;
    if !state.status.dismiss(&name, &by) {
        return answer::refusal(StatusCode::CONFLICT, "no dead node has this name");
    }
    let is_owner = |member: &MemberReport| member.display_name() == name && !member.is_removed();
    let owns_keys = report.members.iter().any(is_owner);
    answer::json(StatusCode::OK, &Dismissal { name, owns_keys })
}
