//! Executes complete requests that were routed earlier: by another node, or before their batch had
//! to wait. Their route may have changed since, so it is checked again.

use super::accounting::CountedRequest;
use super::{Executor, NotPrimary, refuse};
use crate::peers::completion::CallSet;
use crate::router::Route;
use ringcached_net::Output;
use ringcached_protocol::memcache::ItemRequest;
use ringcached_protocol::memcache::binary::Status;
use ringcached_store::ReadMode;

/// Maximum bytes of a request body that is collected in the connection's input buffer. A larger one
/// is read separately, so that it is not copied.
pub(crate) const WAITED_BODY_BYTES_MAX: usize = 64 << 10;

impl Executor<'_> {
    /// Executes a request as the primary of its key. Returns the calls that copy its writes to
    /// other nodes, and must be acknowledged.
    pub(crate) fn execute_as_primary(
        &self,
        request: &ItemRequest<'_>,
        out: &mut Output,
    ) -> Result<CallSet, NotPrimary> {
        let body = request.body().unwrap_or_default();
        if !request.reads() && self.router.refuses_writes() {
            self.accounting.counters.writes_refused.add(1);
            self.accounting.count_errors(CountedRequest::of(&request.command), 1);
            refuse(request, self.router.write_refusal(), Status::Temporary, out);
        } else if self.router.route(request.hash, request.never_writes()) != Route::Local {
            return Err(NotPrimary);
        } else if self.is_too_large(request) {
            // The other node may allow larger items than this one.
            if request.outdates_item() {
                self.delete_outdated(request.key());
            }
            self.refuse_too_large(request, out);
        } else if body.len() > WAITED_BODY_BYTES_MAX {
            // The store would copy the value under its lock.
            let mut buffer = self.router.shared.store.value_buffer(body.len());
            buffer.copy_from_slice(body);
            self.store_large_value(request, buffer, out);
        } else {
            self.execute(request, body, out)?;
        }
        Ok(self.router.end_request())
    }

    /// Executes a read on this node's copy, although another node may be the primary.
    pub(crate) fn read_copy(
        &self,
        request: &ItemRequest<'_>,
        out: &mut Output,
    ) -> Result<(), NotPrimary> {
        let router = self.router;
        let key = request.key();
        if !request.reads() || !router.answers(key.hash) {
            return Err(NotPrimary);
        }
        self.execute(request, b"", out)
    }

    /// The length of the value that the reply to a request would hold now.
    pub(crate) fn value_bytes(&self, request: &ItemRequest<'_>) -> usize {
        if !request.returns_value() {
            return 0;
        }
        #[allow(clippy::redundant_closure_for_method_calls, reason = "the method has one lifetime")]
        self.router.read(request.key(), ReadMode::Uncounted, |found| found.value_len()).unwrap_or(0)
    }
}
