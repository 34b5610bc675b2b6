//! The endpoint that changes a setting of the whole cluster.

use super::caller::Caller;
use super::{AdminState, answer};
use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use ringcached_node::SettingsChange;

const NO_RING: &str =
    "this node is not part of a cluster yet: ask another one, or restart it with the option";

/// Changes a setting of the whole cluster. It is in force once `settings.version` in `/v1/cluster` has
/// reached the version in the response.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/settings/{name}/{value}",
    params(
        ("name" = String, Path, description = "`copies` or `strict-quorum`"),
        ("value" = String, Path, description = "A number, or `true` or `false`")
    ),
    responses(
        (status = 202, body = ringcached_report::SettingsReport),
        (status = 400, description = "The name or the value is wrong"),
        (status = 409, description = "The node is not part of a cluster")
    )
))]
pub(super) async fn change(
    State(state): State<AdminState>,
    Extension(by): Extension<Caller>,
    Path((name, value)): Path<(String, String)>,
) -> Response {
    match SettingsChange::parse(&name, &value).map(|it| state.status.change_settings(it, &by)) {
        Ok(Some(settings)) => answer::json(StatusCode::ACCEPTED, &settings),
        Ok(None) => answer::refusal(StatusCode::CONFLICT, NO_RING),
        Err(why) => answer::refusal(StatusCode::BAD_REQUEST, &why),
    }
}
