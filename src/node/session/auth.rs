//! Logins: by the first `set` of a text connection, by SASL, or by a TLS certificate.

use super::login::{PendingLogin, credentials};
use super::state::{RequestStep, Session, UnfinishedRequest};
use crate::users::{ActiveUser, LoginResult};
use ringcached_net::{ClientAddress, Output};
use ringcached_protocol::memcache::Tokens;
use ringcached_protocol::memcache::binary::{BinaryRequest, Header, Status, reply as binary};
use ringcached_protocol::memcache::text::{claimed_body, reply};
use std::sync::Arc;
use tracing::warn;

/// Maximum bytes of a user name and password together, with their separator.
pub const CREDENTIALS_BYTES_MAX: usize = 2048;

impl Session {
    /// Handles a line of a client that has not logged in yet. Only a `set` is accepted, of any key,
    /// with name and password as its value.
    pub(super) fn authenticate_line(
        &mut self,
        line: &[u8],
        input: &[u8],
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        let name = Tokens::new(line).next();
        if matches!(name, Some(b"mn" | b"quit")) {
            return RequestStep::Close(used);
        }
        let Some(len) = claimed_body(line).filter(|_| name == Some(b"set")) else {
            out.bytes().extend_from_slice(reply::UNAUTHENTICATED);
            self.skip_bytes = claimed_body(line).unwrap_or(0);
            return RequestStep::Done(used);
        };
        if len > CREDENTIALS_BYTES_MAX {
            self.refuse_credentials(out);
            self.skip_bytes = len;
            return RequestStep::Done(used);
        }
        let Some(body) = input.get(used..used + len) else { return RequestStep::Partial };
        match credentials(body) {
            Some((name, password)) => self.log_in(name, password, None, used + len, out),
            None => {
                self.refuse_credentials(out);
                RequestStep::Done(used + len)
            }
        }
    }

    /// Answers a login without a name and a password.
    fn refuse_credentials(&mut self, out: &mut Output) {
        self.set_user(None);
        out.bytes().extend_from_slice(reply::BAD_AUTHENTICATION);
    }

    /// SASL PLAIN: an authorization identity, a name and a password, separated by zero bytes.
    pub(super) fn sasl(
        &mut self,
        request: &BinaryRequest<'_>,
        value: &[u8],
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        let mut parts = value.splitn(3, |&byte| byte == 0).skip(1);
        match (request.key, parts.next(), parts.next()) {
            (b"PLAIN", Some(name), Some(password)) => {
                self.log_in(name, password, Some(request.header), used, out)
            }
            _ => {
                self.finish_login(None, Some(request.header), out);
                RequestStep::Done(used)
            }
        }
    }

    /// Logs in, or waits until the password has been checked. The request takes `used` bytes of the
    /// input. A binary one has a header.
    fn log_in(
        &mut self,
        name: &[u8],
        password: &[u8],
        header: Option<Header>,
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        let from = self.connection.as_ref().map_or(&ClientAddress::Unix, |client| &client.peer);
        let Some(users) = &self.shared().settings.users else { return RequestStep::Done(used) };
        let result = users.log_in(name, password, from);
        let login = UnfinishedRequest::Login(PendingLogin { result, name: name.into(), header });
        self.unfinished = Some(Box::new(login));
        self.continue_login(used, out)
    }

    /// Answers a login if its password has been checked.
    pub(super) fn continue_login(&mut self, used: usize, out: &mut Output) -> RequestStep {
        match self.unfinished.take().map(|request| *request) {
            Some(UnfinishedRequest::Login(PendingLogin {
                result: LoginResult::Done(found),
                name,
                header,
            })) => {
                if !self.finish_login(found, header, out) {
                    self.log_failed_login(&name);
                }
                RequestStep::Done(used)
            }
            unfinished => {
                self.unfinished = unfinished.map(Box::new);
                RequestStep::AwaitLogin(used)
            }
        }
    }

    /// Ends and answers a login. Returns whether it has succeeded.
    fn finish_login(
        &mut self,
        user: Option<Arc<ActiveUser>>,
        header: Option<Header>,
        out: &mut Output,
    ) -> bool {
        let has_succeeded = self.set_user(user);
        match (header, has_succeeded) {
            (None, true) => out.bytes().extend_from_slice(reply::STORED),
            (None, false) => out.bytes().extend_from_slice(reply::AUTHENTICATION_FAILURE),
            (Some(header), true) => binary::value(out.bytes(), &header, 0, b"Authenticated"),
            (Some(header), false) => {
                binary::status(out.bytes(), &header, Status::Unauthenticated);
            }
        }
        has_succeeded
    }

    /// Logs a failed login, for each machine once in a while: names can be guesses.
    fn log_failed_login(&self, name: &[u8]) {
        let shared = self.shared();
        let name = String::from_utf8_lossy(name);
        if let Some(client) = shared.denials.find("login", self.client_address(), shared.now()) {
            let name = name.escape_debug();
            warn!("login by {client} as user {name} failed: wrong name or password");
        }
    }

    /// Ends a login with this user, or none if it has failed. A failed one also ends an earlier
    /// login. Returns whether it has succeeded.
    fn set_user(&mut self, user: Option<Arc<ActiveUser>>) -> bool {
        let mut has_succeeded = false;
        if let (Some(checks), Some(users)) = (&mut self.checks, &self.router.shared.settings.users)
            && let Some(login) = &mut checks.login
        {
            has_succeeded = login.set_user(users, user);
            checks.apply_user();
        }
        self.counters().auth_cmds.add(1);
        self.counters().auth_errors.add(u64::from(!has_succeeded));
        has_succeeded
    }
}
