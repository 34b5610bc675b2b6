//! The user of a connection, and what its requests are checked for.

use crate::rate_limit::Allowance;
use crate::users::{ActiveUser, LoginResult, Users};
use ringcached_protocol::memcache::binary::Header;
use std::sync::Arc;

/// The user of a connection.
#[derive(Debug)]
pub(super) struct Login {
    /// None if the client has to log in first.
    user: Option<Arc<ActiveUser>>,
    /// The names in the client's certificate.
    names: Vec<String>,
    /// The version of the users that `user` is one of.
    version: u64,
}

impl Login {
    /// The state of a client that has not logged in by password, but may show a certificate with
    /// these names.
    pub(super) fn new(users: &Users, names: Vec<String>) -> Self {
        Self { version: users.version(), user: users.without_password(&names), names }
    }

    /// The user whose rights the client has.
    #[inline]
    pub(super) fn user(&self) -> Option<&Arc<ActiveUser>> {
        self.user.as_ref()
    }

    /// Takes over changes of the users. Returns whether there are any.
    #[inline]
    pub(super) fn renew(&mut self, users: &Users) -> bool {
        let is_outdated = self.version != users.version();
        if is_outdated {
            self.version = users.version();
            self.set_user(users, self.user.clone());
        }
        is_outdated
    }

    /// Logs in as a user whose password the client has given, and returns whether that user still
    /// has it. If not, the client keeps the rights that it has without a password.
    pub(super) fn set_user(&mut self, users: &Users, user: Option<Arc<ActiveUser>>) -> bool {
        let user = user.and_then(|user| users.renewed(&user));
        let is_known = user.is_some();
        self.user = user.or_else(|| users.without_password(&self.names));
        is_known
    }
}

/// A login whose password may still have to be checked.
#[derive(Debug)]
pub(super) struct PendingLogin {
    pub(super) result: LoginResult,
    /// The name that the client gave.
    pub(super) name: Box<[u8]>,
    /// The header of a binary request.
    pub(super) header: Option<Header>,
}

/// The name and the password in the value of a `set`, with a space between them.
pub(super) fn credentials(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let value = body.strip_suffix(b"\r\n")?;
    let space = value.iter().position(|&byte| byte == b' ')?;
    Some((&value[..space], &value[space + 1..]))
}

/// What the requests of one connection are checked for.
#[derive(Debug)]
pub(super) struct RequestChecks {
    pub(super) allowance: Allowance,
    /// Whether the request at the start of the input has been counted.
    pub(super) counted: bool,
    /// The user of the connection; none if the node has no users.
    pub(super) login: Option<Login>,
    /// Whether no request can be refused: there is no limit, and the user has all rights.
    pub(super) allow_all: bool,
}

impl RequestChecks {
    pub(super) fn new(login: Option<Login>) -> Self {
        let allowance = Allowance::default();
        let mut checks = Self { allowance, counted: false, login, allow_all: false };
        checks.apply_user();
        checks
    }

    /// Takes over changes of the users. Returns whether there are any.
    #[inline]
    pub(super) fn renew(&mut self, users: &Users) -> bool {
        let has_changed = self.login.as_mut().is_some_and(|login| login.renew(users));
        if has_changed {
            self.apply_user();
        }
        has_changed
    }

    /// Applies the rate limit and the rights of the present user.
    pub(super) fn apply_user(&mut self) {
        let user = self.login.as_ref().and_then(Login::user);
        self.allowance.user = user.and_then(|user| user.bucket.clone());
        // A client without a login may still want to log in.
        let has_all_rights =
            user.is_some_and(|user| !user.is_default && user.user.rights.are_all());
        self.allow_all = has_all_rights && self.allowance.is_unlimited();
    }
}
