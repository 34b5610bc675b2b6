//! A client with the interface of the one in `src/node/tests`, but with a real connection to a node
//! that owns almost nothing.

use crate::support::cleanup::Cleanup;
use crate::support::cluster::start_with_non_owner;
use crate::support::node::{Node, PATIENCE, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

/// Replies that differ from the recorded ones because of this client.
pub(crate) const DIFFERENCES: [(&str, &str); 1] = [
    // A dump covers only the node that is asked, and this one holds nothing.
    ("lru_crawler mgdump hash", "OK\r\nEN\r\n"),
];

/// Idle clusters. Each is empty after a flush.
static FREE: Mutex<Vec<Vec<Node>>> = Mutex::new(Vec::new());
static CLEANUP: LazyLock<Cleanup> = LazyLock::new(Cleanup::new);
static STARTED: AtomicUsize = AtomicUsize::new(0);

/// An exchange that begins this early in a second also ends in it, even on a busy machine.
const BEGINS_MS: u32 = 200;

/// A connection to a cluster that no other client uses.
pub(crate) struct Client {
    nodes: Vec<Node>,
    stream: TcpStream,
    /// `None` before the first request.
    is_binary: Option<bool>,
    pub(crate) closed: bool,
}

impl Client {
    /// The only client of empty nodes.
    pub(crate) fn new() -> Self {
        let free = FREE.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let nodes = free.unwrap_or_else(start);
        nodes[2].connect().ask("flush_all\r\n", "OK\r\n");
        let stream = TcpStream::connect(nodes[2].address()).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { nodes, stream, is_binary: None, closed: false }
    }

    /// Waits for the start of a second, so that fast checks see a single second.
    #[allow(clippy::unused_self, reason = "a client without a socket has its own clock")]
    pub(crate) fn begin_second(&self) {
        wait_until("a second begins", || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
            // The clock of a node may be a millisecond behind.
            (5..BEGINS_MS).contains(&since.subsec_millis())
        });
    }

    /// Sends bytes and returns all replies.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.send_split(bytes, usize::MAX)
    }

    /// Sends text and returns all replies as text.
    pub(crate) fn ask(&mut self, text: &str) -> String {
        String::from_utf8(self.send(text.as_bytes())).unwrap()
    }

    /// Sends bytes in pieces of this size and returns all replies.
    pub(crate) fn send_split(&mut self, bytes: &[u8], piece: usize) -> Vec<u8> {
        if self.closed {
            return Vec::new();
        }
        self.is_binary.get_or_insert(bytes.first() == Some(&0x80));
        let (mark, end) = self.mark();
        // The node may close the connection before it has read everything.
        let pieces = bytes.chunks(piece).chain([&mark[..]]);
        let _ = pieces.map(|piece| self.stream.write_all(piece)).collect::<Result<Vec<_>, _>>();
        self.read_to(&end)
    }

    /// Requests whose replies mark the end of all earlier ones, and those replies.
    fn mark(&self) -> (Vec<u8>, Vec<u8>) {
        if self.is_binary != Some(true) {
            return (
                b"mn\r\nversion\r\nmn\r\n".to_vec(),
                b"MN\r\nVERSION 1.6.45\r\nMN\r\n".to_vec(),
            );
        }
        let no_op = |magic| [&[magic, 0x0a][..], &[0; 10], b"mark", &[0; 8]].concat();
        (no_op(0x80), no_op(0x81))
    }

    fn read_to(&mut self, end: &[u8]) -> Vec<u8> {
        let mut answers = Vec::new();
        let mut piece = vec![0; 64 << 10];
        loop {
            match self.stream.read(&mut piece) {
                Err(why) if why.kind() == std::io::ErrorKind::WouldBlock => {
                    panic!("timed out after receiving {}", answers.escape_ascii())
                }
                Ok(0) | Err(_) => {
                    self.closed = true;
                    return answers;
                }
                Ok(len) => answers.extend_from_slice(&piece[..len]),
            }
            if answers.ends_with(end) {
                answers.truncate(answers.len() - end.len());
                return answers;
            }
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        FREE.lock().unwrap_or_else(PoisonError::into_inner).push(std::mem::take(&mut self.nodes));
    }
}

fn start() -> Vec<Node> {
    let number = STARTED.fetch_add(1, Ordering::Relaxed);
    let nodes = start_with_non_owner(&format!("through-{number}"), "");
    for node in &nodes {
        // Statics are never dropped.
        CLEANUP.add(&format!("kill -9 {}", node.child.id()));
    }
    nodes
}

/// Sends each request and checks its reply.
pub(crate) fn transcript(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (request, reply) in exchanges {
        assert_eq!(client.ask(request), *reply, "{}", request.escape_debug());
    }
}
