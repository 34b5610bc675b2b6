//! Checks the requests of clients before they are executed: rate limits, logins and rights.
//!
//! A connection without any of them skips this module. Requests from other nodes were checked by the
//! node that received them.

use super::login::{Login, RequestChecks, credentials};
use super::permissions::{self, Denial};
use super::state::{RequestStep, Session, UnfinishedRequest};
use crate::command::accounting::CountedRequest;
use crate::command::answer;
use crate::session::auth::CREDENTIALS_BYTES_MAX;
use ringcached_net::{ClientAddress, Output};
use ringcached_protocol::item::Key;
use ringcached_protocol::memcache::binary::{
    BinaryRequest, HEADER_BYTES, Status, Verb, reply as binary,
};
use ringcached_protocol::memcache::text::{self, AdminCommand, Command, Refusal};
use ringcached_protocol::memcache::{ItemCommand, ItemRequest, Protocol, line_of, meta};
use ringcached_wire::ExecuteAs;
use tracing::warn;

/// The reply to a request beyond the limit.
const TOO_MANY: &[u8] = b"SERVER_ERROR too many requests a second\r\n";

impl Session {
    /// The user of the connection; none if the node has no users.
    #[inline]
    fn login(&self) -> Option<&Login> {
        self.checks.as_ref()?.login.as_ref()
    }

    /// Checks whether a request may be executed. If not, answers it, and returns the step.
    #[inline]
    pub(super) fn check(
        &mut self,
        request: &ItemRequest<'_>,
        out: &mut Output,
    ) -> Option<RequestStep> {
        self.checks.as_ref()?;
        match &request.command {
            ItemCommand::Text(command) => {
                let key = Some(request.key().key);
                self.check_line(Some(command), key, request.input(), request.head_len, out)
                    .or_else(|| self.must_yield(command).then(|| self.serve_yielding(request, out)))
            }
            ItemCommand::Binary(request) => self.check_binary(request, out),
        }
    }

    /// Whether a read could win the right to recache an item that its user may not write. Those who
    /// could refill the item would then wait for it in vain.
    #[inline]
    fn must_yield(&self, command: &Command<'_>) -> bool {
        let Command::Meta(meta::MetaCommand::Get(request)) = command else { return false };
        let user = self.login().and_then(Login::user);
        !request.flags.has(b'Y') && user.is_some_and(|it| !permissions::may_write(&it.user.rights))
    }

    /// Serves an `mg` with the flag `Y` added, because the key's primary does not know the user.
    #[inline(never)]
    fn serve_yielding(&mut self, request: &ItemRequest<'_>, out: &mut Output) -> RequestStep {
        if self.must_wait_for_reads(request.hash) && self.has_pending_write() {
            return RequestStep::FlushReplies(0);
        }
        let line = [line_of(request.head()), b" Y\r\n"].concat();
        match ItemRequest::parse(Protocol::Text, &line, self.router.seed()) {
            Some(yielding) if self.is_clustered && self.try_forward(&yielding, b"", out) => {}
            Some(yielding) => {
                let executed = self.executor(ExecuteAs::Primary).execute(&yielding, b"", out);
                debug_assert!(executed.is_ok(), "the primary executes every request");
            }
            // The line had no room for another flag.
            None => answer(false, Refusal::TooManyFlags.reply(), out),
        }
        RequestStep::Done(request.head_len)
    }

    /// Checks the line in the first `used` bytes of the input, as [`Self::check`] does. A valid line
    /// has a command, and a request for one item a key.
    pub(super) fn check_line(
        &mut self,
        parsed: Option<&Command<'_>>,
        key: Option<Key<'_>>,
        input: &[u8],
        used: usize,
        out: &mut Output,
    ) -> Option<RequestStep> {
        if self.checks.as_ref()?.allow_all {
            return None;
        }
        let line = line_of(&input[..used]);
        let refused = self.count_request(|| requests_of(parsed));
        if let (Some(requests), Some(command)) = (refused, parsed) {
            self.accounting().count_errors(CountedRequest::of_command(command), requests);
            let is_quiet = command.noreply() || is_quiet_read(command);
            return Some(self.refuse_line(is_quiet, TOO_MANY, line, used, out));
        }
        let denial = self.denial(parsed, key);
        if self.is_login(parsed, denial, line)
            && !is_denied_write(parsed, denial, line, &input[used..])
        {
            return Some(self.authenticate_line(line, input, used, out));
        }
        let denial = denial?;
        let command = parsed?;
        let name = line.split(|&byte| byte == b' ').next().unwrap_or_default();
        self.note_denial(&String::from_utf8_lossy(name), denial);
        let is_logged_in = !self.login()?.user()?.is_default;
        let advice = if is_logged_in { "" } else { "; log in first" };
        let reply = format!("CLIENT_ERROR permission denied: {denial}{advice}\r\n");
        Some(self.refuse_line(command.noreply(), reply.as_bytes(), line, used, out))
    }

    /// Why the user may not send a line; none if that is allowed, or if the client has no user.
    #[inline]
    fn denial(&self, parsed: Option<&Command<'_>>, key: Option<Key<'_>>) -> Option<Denial> {
        let user = self.login()?.user()?;
        match parsed {
            // A line that is answered in parts was checked before its first part.
            Some(command) if self.answered == 0 => {
                permissions::denial(&user.user.rights, command, key)
            }
            _ => None,
        }
    }

    /// Whether a line is an attempt to log in, or needs a login first.
    ///
    /// If clients without a login have rights, a login is a `set` of the key `auth`, or one that
    /// cannot be meant otherwise: it is not allowed, or not even valid.
    #[inline]
    fn is_login(&self, parsed: Option<&Command<'_>>, denial: Option<Denial>, line: &[u8]) -> bool {
        let Some(login) = self.login() else { return false };
        let Some(user) = login.user() else { return true };
        if !user.is_default || !line.starts_with(b"set ") {
            return false;
        }
        let is_other = match parsed {
            Some(Command::Store(head)) => head.key.bytes() != b"auth" && denial.is_none(),
            _ => false,
        };
        !is_other && text::claimed_body(line).is_some()
    }

    /// Answers a line that is not executed, and skips its value.
    fn refuse_line(
        &mut self,
        is_quiet: bool,
        reply: &[u8],
        line: &[u8],
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        answer(is_quiet, reply, out);
        self.skip_bytes = text::claimed_body(line).unwrap_or(0);
        RequestStep::Done(used)
    }

    /// Checks whether a binary request may be executed. If not, answers it, and returns the step.
    pub(super) fn check_binary(
        &mut self,
        request: &BinaryRequest<'_>,
        out: &mut Output,
    ) -> Option<RequestStep> {
        if self.checks.as_ref()?.allow_all {
            return None;
        }
        let denial = match self.login().map(Login::user) {
            Some(None) if !is_allowed_before_login(request.verb) => {
                binary::status(out.bytes(), &request.header, Status::Unauthenticated);
                return Some(RequestStep::Close(0));
            }
            Some(Some(user)) => permissions::denial_of_binary(&user.user.rights, request),
            _ => None,
        };
        let is_counted = !matches!(request.verb, Verb::Noop | Verb::Quit);
        if let Some(requests) = self.count_request(|| u32::from(is_counted)) {
            self.accounting().count_errors(CountedRequest::of_request(request), requests);
            // A refused quiet read looks like a miss. Writes always get an error reply.
            let is_quiet = request.quiet && matches!(request.verb, Verb::Get { .. });
            return Some(self.refuse_binary_request(request, Status::Busy, is_quiet, out));
        }
        self.note_denial(request.name(), denial?);
        Some(self.refuse_binary_request(request, Status::Unauthenticated, false, out))
    }

    /// Answers a binary request that is not executed, and skips the rest of it.
    fn refuse_binary_request(
        &mut self,
        request: &BinaryRequest<'_>,
        status: Status,
        is_quiet: bool,
        out: &mut Output,
    ) -> RequestStep {
        if !is_quiet {
            binary::status(out.bytes(), &request.header, status);
        }
        self.skip_bytes = request.header.body_len;
        RequestStep::Done(HEADER_BYTES)
    }

    /// Counts requests against the rate limits. Returns their number if a limit refuses them. A
    /// request that was counted before is admitted again.
    fn count_request(&self, requests: impl FnOnce() -> u32) -> Option<u32> {
        let checks = self.checks.as_ref()?;
        if checks.counted || checks.allowance.is_unlimited() {
            return None;
        }
        let requests = requests();
        if checks.allowance.admits(requests, self.shared().elapsed()) {
            return None;
        }
        self.counters().rate_limited.add(requests.into());
        Some(requests)
    }

    /// Remembers whether the request stays in the input, so that it is counted once.
    #[inline]
    pub(super) fn keep_count(&mut self, step: RequestStep) {
        if let Some(checks) = &mut self.checks {
            checks.counted = matches!(step, RequestStep::Partial | RequestStep::FlushReplies(0));
        }
    }

    /// Counts a request that the rights of the user do not allow, and logs it.
    fn note_denial(&self, command: &str, denial: Denial) {
        self.counters().requests_denied.add(1);
        let Some(user) = self.login().and_then(Login::user) else { return };
        let user = String::from_utf8_lossy(&user.user.name);
        let denied = format!("{command} {user}");
        if let Some(client) = self.shared().denials.find(&denied, self.client_address(), self.now())
        {
            warn!("{command} by {client} as user {user} was denied: {denial}");
        }
    }

    /// Asks for the present rate limits of the client.
    #[cold]
    fn renew_allowance(&mut self) {
        let shared = self.router.shared();
        self.limits_version = shared.rates.version();
        let peer = self.connection.as_ref().map_or(&ClientAddress::Unix, |it| &it.peer);
        let allowance = shared.rates.allowance(peer, shared.elapsed());
        if self.checks.is_some() || !allowance.is_unlimited() {
            let checks = self.checks.get_or_insert_with(|| Box::new(RequestChecks::new(None)));
            checks.allowance = allowance;
            checks.apply_user();
        }
    }

    /// Takes over changes of the users and rate limits since the last batch. Returns false if the
    /// connection has to end, because its user may not have the rest of a long reply any more.
    #[inline]
    pub(super) fn renew_checks(&mut self) -> bool {
        if self.limits_version != self.shared().rates.version() {
            self.renew_allowance();
        }
        let Some(checks) = &mut self.checks else { return true };
        let users = self.router.shared.settings.users.as_ref();
        if !users.is_some_and(|users| checks.renew(users)) {
            return true;
        }
        let is_for_admins = matches!(
            self.unfinished.as_deref(),
            Some(UnfinishedRequest::Dump(_) | UnfinishedRequest::Watch(_))
        );
        let user = self.login().and_then(Login::user);
        !is_for_admins || user.is_some_and(|user| permissions::is_admin(&user.user.rights))
    }
}

/// Whether a `set` that only a login allows is no attempt to log in: it has another key than `auth`, and
/// no name and password as its value.
fn is_denied_write(
    parsed: Option<&Command<'_>>,
    denial: Option<Denial>,
    line: &[u8],
    value: &[u8],
) -> bool {
    let (Some(_), Some(Command::Store(head))) = (denial, parsed) else { return false };
    let len = text::claimed_body(line).unwrap_or(0);
    let is_no_login = || value.get(..len).is_some_and(|value| credentials(value).is_none());
    head.key.bytes() != b"auth" && (len > CREDENTIALS_BYTES_MAX || is_no_login())
}

/// How many requests a line counts as. Lines that end a batch or a connection count nothing, since
/// the client waits for them. Invalid lines count nothing either: they are refused anyway.
fn requests_of(parsed: Option<&Command<'_>>) -> u32 {
    match parsed {
        Some(Command::Read(read)) => read.keys.count() as u32,
        Some(Command::MetaNoop | Command::Admin(AdminCommand::Quit)) | None => 0,
        Some(_) => 1,
    }
}

/// Whether the client takes a missing reply as a miss.
fn is_quiet_read(command: &Command<'_>) -> bool {
    matches!(command, Command::Meta(meta::MetaCommand::Get(request)) if request.flags.quiet())
}

/// Whether a binary request is allowed before a login.
fn is_allowed_before_login(verb: Verb) -> bool {
    matches!(verb, Verb::SaslList | Verb::SaslAuth | Verb::Version)
}
