//! Authorizes requests. Health checks and metrics are open to everyone who reaches the port. All other
//! reads need a token, unless they come from the same machine. Requests of web pages are refused there,
//! even if their host name resolves to this machine.

use super::AdminState;
use super::answer;
use super::cluster::KEYS_PATH;
use super::console::is_console;
use super::token::{CHALLENGE_HEADER, Challenge};
use axum::Extension;
use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use std::net::IpAddr;
use subtle::ConstantTimeEq;

/// How much the users of the node's own machine may read without the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalAccess {
    /// Everything, because they could as well read the items at the client port.
    Open,
    /// Nothing about single keys, because clients need a login for them.
    WithoutKeys,
}

/// The address that a request comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller(pub(super) IpAddr);

impl Caller {
    fn is_local(self) -> bool {
        self.0.to_canonical().is_loopback()
    }
}

const NOT_LOCAL: &str =
    "the Host header must be an IP address or localhost, to protect against DNS rebinding";

const NO_TOKEN: &str = "this request needs the header `Authorization: Bearer TOKEN`, because it \
    changes something, comes from another machine, or asks for keys on a node with users; \
    `ringcached admin-token` prints the token";

const NO_BODY: &str = "the request must not have a body";

/// Paths for orchestrators, load balancers and Prometheus. These ask from other machines, by any host
/// name, and often cannot send a token. The answers contain names and numbers, but no keys or values.
const OPEN_PATHS: [&str; 4] = ["/livez", "/readyz", "/safe-to-stop", "/metrics"];

/// Passes on authorized requests and refuses all others.
pub(super) async fn guard(
    State(state): State<AdminState>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(refusal) = refusal(&state, caller, &request) {
        return refusal;
    }
    if !request.body().is_end_stream() {
        return answer::refusal(StatusCode::PAYLOAD_TOO_LARGE, NO_BODY);
    }
    next.run(request).await
}

/// The response to a request that is not authorized.
fn refusal(state: &AdminState, caller: Caller, request: &Request) -> Option<Response> {
    let path = request.uri().path();
    let headers = request.headers();
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    if reads && OPEN_PATHS.contains(&path) {
        return None;
    }
    // Requests from other machines need a token, which a web page does not have.
    if caller.is_local() && !is_for_this_machine(headers) {
        return Some(answer::refusal(StatusCode::FORBIDDEN, NOT_LOCAL));
    }
    // A client that asks for a challenge has the token, and should get the whole answer with it.
    let wants_keys = path.starts_with(KEYS_PATH) || headers.contains_key(CHALLENGE_HEADER);
    let may_read = caller.is_local() && (state.local_access == LocalAccess::Open || !wants_keys);
    let is_open = reads && (may_read || is_console(path));
    let is_allowed = is_open || is_authorized(state, request);
    (!is_allowed).then(|| unauthorized(request))
}

/// Whether the answer to a request that the guard has passed on may name keys.
pub(super) fn may_see_keys(state: &AdminState, request: &Request) -> bool {
    state.local_access == LocalAccess::Open || is_authorized(state, request)
}

fn is_authorized(state: &AdminState, request: &Request) -> bool {
    has_token(state, request.headers()) || is_signed(state, request)
}

/// Refuses a request without the token, and adds the challenge if the client asks for it.
fn unauthorized(request: &Request) -> Response {
    let mut response = answer::unauthorized(NO_TOKEN);
    if request.headers().contains_key(CHALLENGE_HEADER)
        && let Some(challenge) = challenge(request)
        && let Ok(challenge) = HeaderValue::from_str(challenge)
    {
        response.headers_mut().insert(CHALLENGE_HEADER, challenge);
    }
    response
}

fn challenge(request: &Request) -> Option<&str> {
    request.extensions().get::<Option<Challenge>>()?.as_ref().map(Challenge::text)
}

fn is_signed(state: &AdminState, request: &Request) -> bool {
    let Some(challenge) = challenge(request) else { return false };
    let Some(target) = request.uri().path_and_query() else { return false };
    request.headers().get(AUTHORIZATION).is_some_and(|authorization| {
        let expected = state.token.sign(request.method().as_str(), target.as_str(), challenge);
        expected.as_bytes().ct_eq(authorization.as_bytes()).into()
    })
}

fn has_token(state: &AdminState, headers: &HeaderMap) -> bool {
    let authorization = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    let authorization = authorization.and_then(|value| value.split_at_checked(b"bearer ".len()));
    authorization.is_some_and(|(scheme, token)| {
        scheme.eq_ignore_ascii_case(b"bearer ") && state.token.is(token)
    })
}

/// Whether the `Host` header is an address or `localhost`. A browser sends any other name for a web
/// page whose owner made that name resolve to this machine (DNS rebinding). A request without the
/// header does not come from a browser: load balancers omit it in checks by HTTP/1.0.
fn is_for_this_machine(headers: &HeaderMap) -> bool {
    let mut hosts = headers.get_all(HOST).iter();
    match (hosts.next(), hosts.next()) {
        (None, _) => true,
        (Some(host), None) => host.to_str().is_ok_and(is_local_name),
        (Some(_), Some(_)) => false,
    }
}

fn is_local_name(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let unbracketed = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    name.eq_ignore_ascii_case("localhost") || unbracketed.unwrap_or(name).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_localhost_are_this_machine() {
        for host in
            ["localhost", "LocalHost:12211", "127.0.0.1", "127.0.0.1:80", "[::1]:1", "[::1]"]
        {
            assert!(is_local_name(host), "{host}");
        }
        for host in [
            "",
            ":12211",
            "example.com",
            "localhost.example.com",
            "127.0.0.1.example.com:12211",
            "localhost:x",
            "[::1",
            "[]",
        ] {
            assert!(!is_local_name(host), "{host}");
        }
    }

    #[test]
    fn mapped_addresses_are_local_too() {
        for (from, is_local) in [
            ("127.0.0.1", true),
            ("127.9.9.9", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("::ffff:10.0.0.1", false),
            ("10.0.0.1", false),
            ("0.0.0.0", false),
        ] {
            assert_eq!(Caller(from.parse().unwrap()).is_local(), is_local, "{from}");
        }
    }
}
