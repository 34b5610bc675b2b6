//! The queue of logins whose passwords are to be checked against a hash.
//!
//! A check takes much memory and time, so there is one at a time, on a thread of its own. The thread
//! runs only while logins wait. They are taken from each client address in turn: a client with
//! thousands of logins delays the others by one check each.

use super::ActiveUser;
use crate::rate_limit::LimitedClient;
use ringcached_sync::Locked;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::thread;
use tokio::sync::oneshot;
use tracing::warn;

/// Nice value of the thread that checks passwords. Clients wait for it, but while the node is busy, a
/// flood of logins takes only a quarter of one core from the others.
const LOGIN_NICE: i32 = 5;

/// A password to check.
pub(super) struct PasswordCheck {
    /// The user whose password it must be.
    pub(super) user: Arc<ActiveUser>,
    /// Whether the client named that user. If not, the login fails in any case. It takes as long as
    /// with a wrong password, so that nobody can find out names.
    pub(super) is_named: bool,
    pub(super) password: Box<[u8]>,
    /// Gets the user if the login succeeds.
    pub(super) reply: oneshot::Sender<Option<Arc<ActiveUser>>>,
}

/// The logins that wait. Each connection has at most one, so the connection limit bounds them.
#[derive(Clone, Default)]
pub(super) struct CheckQueue(Arc<Mutex<WaitingChecks>>);

#[derive(Default)]
struct WaitingChecks {
    /// The clients in the order of their turns, each with at least one check.
    clients: VecDeque<(LimitedClient, VecDeque<PasswordCheck>)>,
    is_running: bool,
}

impl CheckQueue {
    pub(super) fn add(&self, client: LimitedClient, check: PasswordCheck) {
        let mut waiting = self.0.locked();
        waiting.add(client, check);
        if waiting.is_running {
            return;
        }
        let queue = self.clone();
        match thread::Builder::new().name("passwords".to_owned()).spawn(move || queue.run()) {
            Ok(_) => waiting.is_running = true,
            Err(why) => {
                warn!(
                    "a login failed because no thread could be started to check its password: \
                     {why}"
                );
                waiting.clients.clear();
            }
        }
    }

    /// Checks passwords until no login waits.
    fn run(&self) {
        ringcached_os::lower_thread_priority(LOGIN_NICE);
        while let Some(check) = self.next() {
            check.run();
        }
    }

    fn next(&self) -> Option<PasswordCheck> {
        let mut waiting = self.0.locked();
        let next = waiting.take();
        waiting.is_running = next.is_some();
        next
    }
}

impl WaitingChecks {
    fn add(&mut self, client: LimitedClient, check: PasswordCheck) {
        match self.clients.iter_mut().find(|(known, _)| *known == client) {
            Some((_, checks)) => checks.push_back(check),
            None => self.clients.push_back((client, [check].into())),
        }
    }

    /// Takes a check of the client whose turn it is.
    fn take(&mut self) -> Option<PasswordCheck> {
        let (client, mut checks) = self.clients.pop_front()?;
        let next = checks.pop_front();
        if !checks.is_empty() {
            self.clients.push_back((client, checks));
        }
        next
    }
}

impl PasswordCheck {
    fn run(self) {
        // The client may have left, or may have logged in by another connection meanwhile.
        if self.reply.is_closed() {
            return;
        }
        let is_valid = if self.is_named {
            self.user.verify(&self.password)
        } else {
            self.user.matches(&self.password);
            false
        };
        // If the client has left, nobody needs the reply.
        let _ = self.reply.send(is_valid.then_some(self.user));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::{Password, Rights, User, active, new_key};

    #[test]
    fn clients_take_turns() {
        let password = Some(Password::Plain(b"secret".as_slice().into()));
        let user = User { name: (*b"ann").into(), password, rights: Rights::ALL, rate_limit: None };
        let users = active([user], &new_key());
        let check = |number: u8| PasswordCheck {
            user: Arc::clone(&users[0]),
            is_named: true,
            password: [number].into(),
            reply: oneshot::channel().0,
        };
        let mut waiting = WaitingChecks::default();
        for (client, number) in [(1, 1), (1, 2), (1, 3), (2, 4), (3, 5), (2, 6)] {
            waiting.add(LimitedClient::V4(client), check(number));
        }
        let taken = std::iter::from_fn(|| waiting.take()).map(|check| check.password[0]);
        assert_eq!(taken.collect::<Vec<_>>(), [1, 4, 5, 2, 6, 3]);
    }
}
