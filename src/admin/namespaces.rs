//! The endpoints that change the namespaces. `/v1/cluster` lists them.

use super::caller::Caller;
use super::{AdminState, answer};
use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use ringcached_node::{NamespaceChange, NamespacesUnchanged};
use ringcached_report::ChangedNamespaces;

const BEHIND: &str = "this node is not serving, or has yet to hear of the last change, so nothing has \
    changed: try again, or ask another node";

/// Adds a namespace to the cluster, or changes one. The settings that are left out stay as they are.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/namespaces/{name}/set/{settings}",
    params(
        ("name" = String, Path, description = "The name of the namespace"),
        ("settings" = String, Path, description = "Such as `prefix=shop:,min=2g`, percent-encoded")
    ),
    responses(
        (status = 202, body = ChangedNamespaces),
        (status = 400, description = "The change is invalid"),
        (status = 409, description = "The node is not up to date")
    )
))]
pub(super) async fn set(
    State(state): State<AdminState>,
    Extension(by): Extension<Caller>,
    Path((name, settings)): Path<(String, String)>,
) -> Response {
    change(&state, NamespaceChange::Set(&format!("{name},{settings}")), &by).await
}

/// Removes a namespace from the cluster. Its items stay, in the default namespace.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/namespaces/{name}/remove",
    params(("name" = String, Path, description = "The name of the namespace")),
    responses(
        (status = 202, body = ChangedNamespaces),
        (status = 400, description = "There is no such namespace, or it is built in"),
        (status = 409, description = "The node is not up to date")
    )
))]
pub(super) async fn remove(
    State(state): State<AdminState>,
    Extension(by): Extension<Caller>,
    Path(name): Path<String>,
) -> Response {
    change(&state, NamespaceChange::Remove(&name), &by).await
}

async fn change(state: &AdminState, change: NamespaceChange<'_>, by: &Caller) -> Response {
    match state.status.change_namespaces(change, by).await {
        Ok(list) => {
            let definitions = list.iter().map(ToString::to_string).collect();
            answer::json(StatusCode::ACCEPTED, &ChangedNamespaces { definitions })
        }
        Err(NamespacesUnchanged::Invalid(why)) => {
            answer::refusal(StatusCode::BAD_REQUEST, &format!("{why}. Nothing has changed"))
        }
        Err(NamespacesUnchanged::Behind) => answer::refusal(StatusCode::CONFLICT, BEHIND),
    }
}
