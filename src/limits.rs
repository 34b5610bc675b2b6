//! Every fixed limit, each with its reason.
//!
//! None of them can be configured. A limit bounds the memory or time that one input can cost.

/// Maximum copies of a key. Four owners of 16 bits fit in one 64-bit word, so a lookup is one load
/// for any number of copies.
pub const COPIES_MAX: u8 = 4;

/// Maximum nodes in one ring. An owner is a 16-bit index, and the last value means "no owner".
pub const NODES_MAX: usize = u16::MAX as usize;

/// Maximum weight of one node. A node a thousand times as large as another is a typing error, and
/// each unit of weight costs virtual nodes.
pub const WEIGHT_MAX: u32 = 1000;

/// Maximum virtual nodes per unit of weight. Balance does not improve above 4096; the laboratory
/// may show that.
pub const VNODES_MAX: u32 = 1 << 14;

/// Maximum points on one ring. Building a ring sorts them, and 2^26 points take 512 MiB. That is
/// 32,768 nodes of weight 1 with 2048 virtual nodes each; more nodes need fewer virtual nodes.
pub const POINTS_MAX: u64 = 1 << 26;

/// Minimum slots of a ring, as a power of two.
pub const SLOT_BITS_MIN: u8 = 8;

/// Maximum slots of a ring, as a power of two. A table of 2^20 slots takes 4 or 8 MiB; in a larger
/// one, each lookup would miss the CPU caches.
pub const SLOT_BITS_MAX: u8 = 20;

/// Maximum load bound above the fair share, in thousandths: ten times the fair share. A higher
/// bound is as good as none.
pub const BOUND_PERMILLE_MAX: u32 = 9000;

/// Maximum bytes of a key: memcached's limit, without the terminating zero.
pub const KEY_BYTES_MAX: usize = 250;

/// Maximum keys that the laboratory looks up. More would take gigabytes of memory.
pub const KEYS_MAX: usize = 100_000_000;

/// Maximum connections that the load generator opens, and maximum idle ones. A client has fewer
/// ports than this towards one server.
pub const LOAD_CONNECTIONS_MAX: usize = 65_535;

/// Maximum pipelined requests of the load generator on one connection. All replies of a pipeline
/// share one deadline.
pub const LOAD_PIPELINE_MAX: usize = 10_000;

/// Maximum keys in one read request of the load generator.
pub const LOAD_MULTIGET_MAX: usize = 10_000;

/// Maximum keys that the load generator assigns to the nodes of a ring. Each takes four bytes per
/// node that it is read from.
pub const LOAD_RING_KEYS_MAX: u64 = 100_000_000;

/// Maximum bytes of a line that the load generator reads. memcached's own lines have at most 2048;
/// error messages of other servers may be longer.
pub const LOAD_LINE_BYTES_MAX: usize = 4 << 10;

/// Maximum bytes of a value that the load generator writes or reads. It allocates the length that a
/// reply claims, so a wrong length must stay cheap.
pub const LOAD_VALUE_BYTES_MAX: u64 = 64 << 20;

/// Maximum bytes of a message on stderr, and of each of its lines. A file that is quoted in an
/// error may be one line of megabytes.
pub const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// Maximum bytes of a node or zone name in a cluster file: the length of a DNS name.
pub const NAME_BYTES_MAX: usize = 255;

/// Maximum bytes of a cluster file. [`NODES_MAX`] nodes fit, with 256 bytes for each.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// Minimum bytes of a store. A smaller one has too few segments for eviction to choose from.
pub const STORE_BYTES_MIN: u64 = 4 << 20;

/// Minimum bytes of one stripe of the store: thirty segments, of which one or two hold new items on
/// probation.
pub const STRIPE_BYTES_MIN: u64 = 8 << 20;

/// Maximum stripes of a store. With 64 stripes and eight threads that write at once, two threads
/// collide in every third write.
pub const STRIPES_MAX: u32 = 64;

/// Share of the store's memory that may be kept from freed large values for later ones: at most one
/// part in this many. Eviction has to make up for it, so the share is small.
pub const POOL_SHARE: u64 = 32;

/// Maximum bytes kept from freed large values for later ones. They cover more values of a megabyte
/// than a busy node receives at once.
pub const POOL_BYTES_MAX: u64 = 32 << 20;

/// Maximum bytes of one read from a client. A worker has one input buffer for all its connections.
/// A whole pipeline fits, and answering a full buffer takes well under a millisecond, so other
/// connections do not wait long.
pub const INPUT_BYTES: usize = 64 << 10;

/// Maximum bytes of one read from a client that sends large values. The part of a value that
/// arrives with its command line is copied; the rest is read in place. With a small first read most
/// of the value is not copied.
pub const INPUT_BEFORE_BULK_BYTES: usize = 16 << 10;

/// Maximum bytes of an unfinished request that are copied in front of the next input. With a longer
/// one only the new input is copied. A client that sends single bytes therefore costs little.
pub const INPUT_JOINED_BYTES_MAX: usize = 4 << 10;

/// Maximum bytes of input that one connection keeps for an unfinished request: the longest line and
/// one full read. The protocols refuse longer requests before that.
pub const INPUT_KEPT_BYTES_MAX: usize = 2 << 20;

/// Maximum bytes of a worker's reply buffer that are kept between batches. A larger buffer is
/// freed.
pub const OUTPUT_KEPT_BYTES_MAX: usize = 512 << 10;

/// Maximum pieces of one vectored write. A large value takes two, and a batch of large values is
/// soon full.
pub const WRITE_PIECES_MAX: usize = 32;

/// Granularity in bytes at which the memory of connections is accounted. Less is not counted, so a
/// batch that ends within a request costs no accounting. The connection limit bounds what is not
/// counted.
pub const BUDGET_STEP_BYTES: usize = 4 << 10;

/// Default memory for requests and replies in progress on all connections: the item memory divided
/// by this, and at least [`BUFFERS_BYTES_MIN`].
pub const BUFFERS_SHARE: u64 = 8;

/// Minimum memory for requests and replies in progress. It covers some tens of clients that send
/// items of a megabyte at once, or read them slowly.
pub const BUFFERS_BYTES_MIN: u64 = 64 << 20;

/// Seconds without progress after which a client that does not read its replies may be
/// disconnected. That happens only when a large value needs the memory. Retransmissions on a bad
/// link take less time, and a client that reads slowly is not affected.
pub const UNREAD_REPLIES_S: u32 = 2;

/// Minimum bytes per second that a client must send of a large value, or read of its replies, after
/// an initial grace period. Every link in use is faster. The limit ends connections that hold
/// memory by sending single bytes.
pub const CLIENT_BYTES_PER_S_MIN: u64 = 4 << 10;

/// Seconds that a closing connection may take for its last bytes: a few round trips. Input of a
/// refused client is read for as long, because its system might discard the refusal otherwise.
pub const CLOSE_S: u32 = 2;

/// Maximum bytes that are read and discarded from a refused client: some large values that were in
/// flight.
pub const LINGERING_CLOSE_BYTES_MAX: usize = 64 << 20;

/// Maximum seconds of a TLS handshake: a few round trips on the worst link.
pub const HANDSHAKE_S: u64 = 10;

/// Maximum worker threads. memcached warns above 64, and more threads than cores do not help.
pub const WORKERS_MAX: usize = 1024;

/// Maximum addresses at which one node listens for clients.
pub const LISTENERS_MAX: usize = 64;

/// Shortest and longest pause in milliseconds after an error of `accept`. The usual cause is a lack
/// of file descriptors, which ends when a connection closes.
pub const ACCEPT_PAUSE_MS: std::ops::RangeInclusive<u64> = 10..=1000;

/// Number of ports that are tried when the default one is taken.
pub const PORTS_TRIED: u16 = 100;

/// Distance between two peer ports that are tried. A node with the usual four threads also uses the
/// six ports after its own.
pub const PEER_PORTS_APART: u16 = 10;

/// Maximum admin connections at a time: probes, a scraper and a few people. Each may hold one
/// reply, and the longest reply lists all nodes.
///
/// At the limit a new connection replaces an old one. That is the oldest connection that has not
/// sent a request, or the oldest with a request if those are more than half.
pub const ADMIN_CONNECTIONS_MAX: usize = 32;

/// Maximum bytes of the head of an admin request. Browsers send a few hundred.
pub const ADMIN_HEAD_BYTES_MAX: usize = 16 << 10;

/// Maximum milliseconds from an admin connection until its reply has been read. A slower client is
/// disconnected, so that it does not hold a place for long.
pub const ADMIN_REQUEST_MS: u64 = 10_000;

/// Maximum milliseconds that one admin request waits for the end of a drain, or for new events. It
/// is well below [`ADMIN_REQUEST_MS`]; a client that waits longer sends another request.
pub const ADMIN_WAIT_MS: u64 = 5000;

/// Milliseconds that a stopping node gives admin clients to read their replies.
pub const ADMIN_CLOSE_MS: u64 = 250;

/// Maximum bytes of an admin reply that a command reads: the node info of [`NODES_MAX`] nodes in
/// JSON.
pub const ADMIN_ANSWER_BYTES_MAX: u64 = 128 << 20;

/// Maximum bytes of a file with certificates, a key or passwords.
pub const SECRETS_FILE_BYTES_MAX: u64 = 4 << 20;

/// Maximum log lines that wait to be written to stderr.
pub const LOG_LINES_MAX: usize = 1024;

/// Events of the log that a node keeps for operators: those of a bad day.
pub const EVENTS_KEPT: usize = 256;

/// Maximum characters of such an event. No message of the node itself is as long.
pub const EVENT_CHARS_MAX: usize = 500;

/// Maximum items that one step of the crawler visits: well under a millisecond.
pub const CRAWL_STEP_ITEMS: u64 = 2_000;

/// Maximum items that the crawler visits per second: a few percent of one core.
pub const CRAWL_ITEMS_PER_S: u64 = 200_000;
/// Maximum bytes of a request line in the text protocols: memcached's limit. It is several times as
/// long as a storage command with the longest key.
pub const LINE_BYTES_MAX: usize = 2048;

/// Maximum bytes of a request line with many keys. memcached has no separate limit for it. This one
/// fits four thousand keys of maximum length, and the line stays in memory until its end arrives.
pub const KEYS_LINE_BYTES_MAX: usize = 1 << 20;

/// Maximum flags of a meta command: memcached's limit.
pub const META_FLAGS_MAX: usize = 20;

/// Maximum bytes of the opaque token of a meta command, with the flag's letter.
pub const OPAQUE_BYTES_MAX: usize = 32;

/// Maximum bytes of a request body that is collected in the connection's input buffer. A larger one
/// is read separately, so that it is not copied.
pub const WAITED_BODY_BYTES_MAX: usize = 64 << 10;

/// Bytes of replies after which a connection must send before it executes more. One write carries a
/// whole batch, and a client that does not read its replies takes little memory.
pub const OUTPUT_BYTES_HIGH: usize = 256 << 10;

/// Maximum requests per second of a rate limit. No node serves more, and a limit is counted in
/// nanoseconds per request.
pub const RATE_PER_S_MAX: u32 = 10_000_000;

/// Maximum clients with a rate limit of their own, including clients that disconnected within the
/// last second. They take some megabytes. All further clients share one limit.
pub const RATED_CLIENTS_MAX: usize = 1 << 16;

/// Maximum key prefixes with statistics of their own. Clients choose the prefixes, so they must be
/// bounded.
pub const PREFIXES_MAX: usize = 4096;

/// Maximum connections that watch the log: memcached's limit.
pub const WATCHERS_MAX: usize = 20;

/// Maximum bytes of log that wait for one watcher: memcached's default. Further lines are dropped
/// and counted.
pub const WATCHER_BYTES_MAX: usize = 256 << 10;

/// Minimum bytes of item memory: memcached's lower bound for `cache_memlimit`.
pub const MEMORY_BYTES_MIN: u64 = 8 << 20;

/// Maximum bytes of item memory. No machine has 16 TiB, so a higher limit is a typing error.
pub const MEMORY_BYTES_MAX: u64 = 16 << 40;

/// Maximum evicted items that are kept for watchers. Watchers get them ten times a second, and
/// cannot follow more than ten thousand evictions per second anyway.
pub const EVICTIONS_KEPT_MAX: usize = 1024;

/// Maximum bytes of a list of keys: memcached's limit.
pub const CACHEDUMP_BYTES_MAX: usize = 2 << 20;

/// Maximum bytes of a user name and password together, with their separator.
pub const CREDENTIALS_BYTES_MAX: usize = 2048;

/// Maximum KiB that the check of one password may write: the memory of its hash times the passes over
/// it. Usual hashes take 38 MiB. A hash at the limit takes a second, in which no other login is
/// checked.
pub const PASSWORD_HASH_KIB_MAX: u64 = 1 << 20;

/// Maximum bytes of a node's name, and of the name of its build. Both travel in node infos, and
/// many of those should fit in one datagram.
pub const NODE_NAME_BYTES_MAX: usize = 64;

/// Maximum bytes of a zone name.
pub const ZONE_NAME_BYTES_MAX: usize = 64;

/// Maximum bytes of an address as text: a host name of 253 bytes and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// Maximum bytes of a cluster secret. A key fits in any encoding.
pub const SECRET_BYTES_MAX: usize = 4 << 10;

/// Maximum peer connections in their handshake. When a large cluster starts at once, all its nodes
/// get through within seconds. Unknown clients can hold only a few megabytes.
pub const PEER_HANDSHAKES_MAX: usize = 256;

/// Number of handshakes in progress from which a new peer must first prove its address. The proof
/// costs a round trip.
pub const PEER_HANDSHAKES_BEFORE_RETRY: usize = 64;

/// Milliseconds that a new peer connection may take to identify itself. An idle machine needs one
/// millisecond, and three round trips on the worst link take less than a second.
pub const PEER_HELLO_MS: u64 = 2000;

/// Milliseconds of silence after which a link ends, and its calls fail.
///
/// A stalled replica is declared down before that in a local network, so writes that wait for it
/// succeed. It is less than [`CALL_MS`], so a primary that has lost a replica still answers the
/// node that forwarded the write.
pub const PEER_IDLE_MS: u64 = CALL_MS - 500;

/// Shortest and longest pause in milliseconds between two dials of a node that does not answer. A
/// restarted node is found soon, and a node that is down costs almost nothing.
pub const PEER_REDIAL_MS: std::ops::RangeInclusive<u64> = 50..=2000;

/// Seconds that nodes wait for their remaining seeds before they bootstrap a cluster, once they
/// have reached most of them. A slow seed may know of a cluster.
pub const JOIN_TIMEOUT_S: u64 = 10;

/// Shortest and longest pause in seconds between two log lines that say why a node cannot join.
pub const JOIN_LOG_S: std::ops::RangeInclusive<u64> = 5..=60;

/// Maximum seeds that a node which cannot join probes for other services. A wrong port shows at the
/// first seeds already.
pub const JOIN_PROBED_MAX: usize = 4;

/// Seconds that a joining node waits for the link to another joining node. An answering node is
/// reached after a few dials. A longer wait would let one unreachable node keep others from
/// serving.
pub const JOIN_LINK_S: u64 = 10;

/// Minimum milliseconds for which a node is reachable by gossip but not by calls before it counts
/// as unlinked. A lost link is usually back by then, even on a busy machine.
pub const UNLINKED_MS_MIN: u64 = 5000;

/// Seconds between two log lines about a node that cannot be linked.
pub const UNLINKED_LOG_S: u64 = 60;

/// Maximum failed nodes that are greeted in case they restart, so that they find the cluster at
/// once. Each costs an occasional packet.
pub const REDISCOVERY_NODES_MAX: usize = 64;

/// Seconds for which a failed node is greeted. Later, the slower gossip search finds it, or it has
/// been given up.
pub const REDISCOVERY_S: u64 = 3600;

/// Maximum TCP connections by which a node watches the processes of other nodes, and by which
/// others watch it. Further nodes are watched by the failure detector alone.
pub const LIVENESS_CONNECTIONS_MAX: usize = 1024;

/// Maximum incoming watch connections whose other end has not proved yet that it is a node.
pub const LIVENESS_UNPROVEN_MAX: usize = 32;

/// Milliseconds in which a closed process must refuse a new connection on its port, so that it
/// counts as ended.
pub const LIVENESS_CONFIRM_MS: u64 = 500;

/// Milliseconds that a stopping node waits for nodes that stopped just before it. If they restart
/// in time, no data has to be transferred.
pub const RETURN_MS: u64 = 2000;

/// Milliseconds that a stopping node gives its peers to read its last messages.
pub const PEER_CLOSE_MS: u64 = 500;

/// Maximum bytes of a link's send buffer that are kept between two bursts.
pub const OUTBOX_KEPT_BYTES_MAX: usize = 256 << 10;

/// Maximum bytes that a link holds back until it sends something else, or until the next tick.
pub const OUTBOX_LATER_BYTES_MAX: usize = 32 << 10;

/// Maximum bytes of a cluster name: the length of a DNS label.
pub const CLUSTER_NAME_BYTES_MAX: usize = 63;

/// Maximum lanes of a node. Each lane costs every other node a connection, and no present machine
/// forwards more than this many threads can. Further threads share a lane.
pub const LANES_MAX: usize = 64;

/// Maximum bytes of the first frame of a peer connection: two names, the lane ports, some numbers,
/// and room for later versions. At this point the peer has only shown a certificate.
pub const HELLO_BYTES_MAX: usize = 1 << 10;

/// Maximum requests in one message between nodes. The longest multiget line has about as many keys
/// of maximum length.
pub const EXECUTE_REQUESTS_MAX: usize = 4096;

/// Maximum items in one message that replicates them.
pub const REPLICATE_ITEMS_MAX: usize = 4096;

/// Maximum bytes of one frame between nodes: the largest item that a node can be configured to
/// accept, and [`FRAME_HEADROOM_BYTES`].
pub const FRAME_BYTES_MAX: usize = (1 << 30) + FRAME_HEADROOM_BYTES;

/// The deadline of a call in milliseconds. It is longer than the detection of a failed primary, so a
/// client that retries after it reaches the next primary.
pub const CALL_MS: u64 = 5000;

/// Maximum unfinished calls to one peer. Each belongs to one batch of a connection, and the low
/// bits of a call number address this many places.
pub const CALLS_MAX: usize = 1 << 16;

/// Shortest and longest delay in milliseconds before a hedged read goes to another owner. The delay
/// is twice the usual response time. The minimum allows for a busy machine, and the maximum is
/// twice a round trip around the earth.
pub const HEDGE_MS: std::ops::RangeInclusive<u64> = 25..=800;

/// A node that checks for an answer this many milliseconds late was busy itself. The answer may
/// have arrived already, and wait to be read.
pub const LATE_CHECK_MS: u64 = 10;

/// Number of unanswered reads in a row after which a node gets no more reads. Each of them has
/// delayed a client until a hedged read was sent.
pub const BREAKER_FAILURES: u32 = 4;

/// Minimum milliseconds from the first to the last of the [`BREAKER_FAILURES`] unanswered reads.
/// Many failures at one moment only show that a process was stalled.
pub const BREAKER_SPAN_MS: u64 = 50;

/// Milliseconds between two reads that test whether a node that gets no other reads answers again.
pub const BREAKER_PAUSE_MS: u64 = 1000;

/// Bytes that a batch collects for other nodes before it sends them.
pub const BATCH_BYTES_HIGH: usize = 256 << 10;

/// Maximum machines and causes that the log remembers, so that repeated lines about them are not
/// logged each time.
pub const REPEATED_LINES_MAX: usize = 256;

/// Milliseconds that a flush in a cluster reaches into the future, so that it covers earlier writes
/// of a node whose clock is ahead.
pub const FLUSH_AHEAD_MS: u64 = 1000;

/// Maximum reads that one message reports to another owner. It is sent every 5 milliseconds while
/// there are many, so up to 800,000 items a second are reported.
pub const RECENT_READS_MAX: usize = 4096;

/// Seconds that a tombstone is kept. That is longer than a failed node stays a member, plus the
/// time to bring its copies up to date when it returns.
pub const TOMBSTONE_S: u32 = 600;

/// Maximum bytes of a frame beside its largest item: earlier replies, the key and the message
/// header. Older versions send more than [`REPLY_BYTES_HIGH`].
pub const FRAME_HEADROOM_BYTES: usize = (4 << 20) + (64 << 10);

/// Maximum bytes of received frames that wait to be handled. A link that exceeds it is closed.
pub const FRAMES_WAITING_BYTES_MAX: usize = 256 << 20;

/// Bytes of replies after which a message between nodes takes no further reply. The remaining
/// requests are not executed until the next call. A message may exceed this by one reply of any
/// length. The requesting node holds the replies until its client has read the earlier ones.
pub const REPLY_BYTES_HIGH: usize = 512 << 10;

/// Bytes of replies queued on a link above which replies longer than [`PEER_REPLY_BYTES_FREE`] are
/// postponed, and the other node requests them again. A link of ten gigabits sends this much in a
/// millisecond, and small replies wait behind it.
pub const PEER_REPLY_BYTES_HIGH: usize = 1 << 20;

/// Maximum bytes of a reply that is sent even if the link has [`PEER_REPLY_BYTES_HIGH`] queued.
pub const PEER_REPLY_BYTES_FREE: usize = 4 << 10;

/// Approximate number of reply messages that a batch requests from other nodes at a time, once its
/// replies have not fitted into the first ones. Two nodes prepare theirs while the third one's
/// arrive.
pub const REPLIES_AT_ONCE: usize = 3;

/// Maximum milliseconds that a request queues for permission to fetch more replies than fit in one
/// message.
pub const REPLY_QUEUE_MS: u64 = 30_000;

/// Bytes after which one bulk transfer message takes no more items. The buffers stay in a core's
/// cache and below the allocator's threshold for mapping new memory. The message header is still
/// negligible.
pub const BULK_TURN_BYTES: usize = 56 << 10;

/// Bytes that are allocated at once for a bulk transfer message, so that its last item usually
/// fits. The allocator maps new memory from 64 KiB on.
pub const BULK_TURN_ROOM_BYTES: usize = BULK_TURN_BYTES + (4 << 10);

/// Bytes that a link hands to its connection at a time. Larger blocks would be mapped and unmapped
/// by the system for each write.
pub const LINK_PIECE_BYTES: usize = 32 << 10;

/// Maximum store regions that one step of a slot transfer scans to find something to send: some
/// milliseconds.
pub const TRANSFER_SCANS_MAX: usize = 32;

/// Milliseconds for which a stale copy found by a read may still have its write in flight. An older
/// write was acknowledged by all owners, or its slot is marked stale.
pub const STALE_COPY_GRACE_MS: u64 = 10_000;

/// Maximum store regions that one step of a failover catch-up scans. The limit is high because
/// requests wait for the catch-up.
pub const RECOVERY_SCANS_MAX: usize = 256;
/// Maximum milliseconds of one step of a failover catch-up.
pub const RECOVERY_STEP_MS: u64 = 4;

/// Maximum messages about stale copies that a node sends to other owners in one step.
pub const STALE_NOTICES_MAX: usize = 4096;

/// Difference in milliseconds between a machine's clock and that of most others from which
/// operators are warned.
pub const CLOCK_OFF_MS: u64 = 2000;

/// Milliseconds between two messages by which nodes compare their wall clocks.
pub const CLOCK_SEND_MS: u64 = 10_000;

/// Seconds by which a node's clock may be wrong and still accept the certificates of other nodes.
/// Its clock may be set to the wrong time zone.
pub const PEER_CLOCK_S_MAX: u64 = 24 * 3600;

/// Latest start time of a node, in milliseconds since 1970. A clock after the year 2090 is wrong,
/// and versions last until 2109.
pub const START_UNIX_MS_MAX: u64 = 3_786_912_000_000;

/// Latest time that the version of a write may carry, in milliseconds since 1970: a year before
/// versions end.
pub const VERSION_UNIX_MS_MAX: u64 = (1 << 42) - (1 << 35);

/// Milliseconds by which versions may be ahead of the clock that they are made from. After a flush,
/// new versions have to be above its floor.
pub const VERSION_AHEAD_MS: u64 = 3 * FLUSH_AHEAD_MS;

/// Maximum slots whose digests one message requests. The reply takes eight bytes for each slot, 32
/// KiB in all.
pub const COMPARE_SLOTS_MAX: usize = 4096;

/// Maximum digest requests to one node at a time. A ring of 2^20 slots takes 16 round trips.
pub const COMPARES_MAX: usize = 16;

/// Milliseconds that a node has to send its digests. After that it is sent the data of all slots
/// without a digest. It is less than the timeout of a call, and a few round trips around the world.
pub const COMPARE_MS: u64 = 4000;

/// Milliseconds of one anti-entropy round, in which a primary compares each of its slots with each
/// other owner. It is well below the lifetime of tombstones.
pub const ANTI_ENTROPY_ROUND_MS: u64 = 240_000;

/// Maximum slots that anti-entropy compares at a time.
pub const ANTI_ENTROPY_SLOTS_MAX: usize = 256;

/// Milliseconds after which differing slots are compared again. Writes in flight have arrived by
/// then.
pub const ANTI_ENTROPY_SETTLE_MS: u64 = 5000;

/// Maximum slots that have differed once and wait for a second comparison, and maximum slots that
/// have differed twice. The next round finds the others.
pub const ANTI_ENTROPY_SUSPECTS_MAX: usize = 4096;

/// Maximum slots with a known permanent difference: some 60 bytes each.
pub const ANTI_ENTROPY_KNOWN_MAX: usize = 64 << 10;

/// Number of attempts to repair a slot whose two digests do not change.
pub const ANTI_ENTROPY_TRIES: u8 = 3;

/// Shortest and longest pause in milliseconds before a node requests key lists from other owners
/// again. Each list costs them a walk over their memory. The pause doubles after a list that
/// repaired nothing, and halves with each round.
///
/// The longest pause keeps the time to a repair below 540 s, the greatest age of an item that an
/// empty copy may be sent. That time is at most 425 s: a round of 240 s, 5 s until the second
/// comparison, this pause, and 60 s for a list.
pub const ANTI_ENTROPY_PAUSE_MS: std::ops::RangeInclusive<u64> = 1000..=120_000;

/// Maximum slots whose other owners one step of anti-entropy looks up: less than a millisecond.
pub const ANTI_ENTROPY_GATHER_SLOTS: u32 = 8192;

/// Maximum slots in one key list request.
pub const LIST_SLOTS_MAX: usize = 64;

/// Maximum items in one key list: 16 bytes each, 64 KiB.
pub const LIST_ITEMS_MAX: usize = 4096;

/// Maximum key lists that a node makes at a time, for itself and for others.
pub const LISTINGS_MAX: usize = 3;

/// Maximum store regions that one step of all key lists scans together: about a millisecond.
pub const LIST_GATHERS_MAX: usize = 64;

/// Milliseconds that a node waits for a key list without a sign of progress. The other node reports
/// progress four times in that period.
pub const LIST_MS: u64 = 60_000;

/// Milliseconds before a key list is requested again from a node that was busy with others.
pub const LIST_BUSY_MS: u64 = 1000;

/// Milliseconds between two attempts to send a node data that it refused.
pub const REPAIR_PAUSE_MS: u64 = 1000;

/// Milliseconds before a ring phase is announced again to a node that has not followed it. Some
/// slots may have no primary until then.
pub const PHASE_ANNOUNCE_SOON_MS: u64 = 20;
/// Milliseconds before a ring phase is announced again to a node that has data to transfer first.
pub const PHASE_ANNOUNCE_MS: u64 = 100;
/// Number of times that the interval [`PHASE_ANNOUNCE_MS`] doubles.
pub const PHASE_ANNOUNCE_DOUBLINGS: u32 = 3;

/// Maximum milliseconds that slots have no primary during `hand_over`. That is four round trips
/// between nodes 12 ms apart, and clients hardly notice it.
pub const HAND_OVER_MS: u64 = 50;
/// Number of late attempts after which the limit of `hand_over` doubles with each attempt, up to
/// eight times its value.
pub const HAND_OVER_TRIES: u32 = 4;

/// Number of times that the pause before the next attempt doubles after a late `hand_over`. The
/// first pause is as long as the limit.
pub const HAND_OVER_DOUBLINGS: u32 = 7;

/// Milliseconds after which the coordinator logs the nodes that a ring phase waits for. The
/// interval doubles after each line. Phases with little data to transfer take some tenths of a
/// second.
pub const PHASE_WAIT_LOG_MS: u64 = 5000;
/// Maximum nodes that a log line about a waiting ring phase names.
pub const PHASE_WAIT_NAMES_MAX: usize = 10;

/// Longest pause in milliseconds before a joining node announces itself again.
pub const JOIN_ANNOUNCE_MS_MAX: u64 = 16_000;

/// Maximum store regions that one step scans for items that the node no longer owns.
pub const PURGES_MAX: usize = 4;

/// Number of attempts to send a node data that it refuses, because it lacks room or a version is
/// far ahead. After that the transfer counts as done.
pub const REPAIR_TRIES: u32 = 3;

/// Maximum transfer passes over the memory at a time.
pub const PASSES_MAX: usize = 4;

/// Maximum bytes that one transfer pass has in flight: a little more than a link of ten gigabits
/// holds.
pub const BULK_WINDOW_BYTES: usize = 2 << 20;

/// Initial bytes per second of slot transfers, if the node finds the rate by itself. It adapts to
/// the latency that clients see.
pub const SLOT_TRANSFER_BYTES_PER_S_INITIAL: u64 = 8 << 20;
/// Minimum bytes per second of slot transfers, so that a node that is always busy makes progress
/// too: a hundred gigabytes in a day.
pub const SLOT_TRANSFER_BYTES_PER_S_MIN: u64 = 1 << 20;
/// Maximum bytes per second of slot transfers.
pub const SLOT_TRANSFER_BYTES_PER_S_MAX: u64 = 2 << 30;

/// Milliseconds after which the transfer rate is adapted to the latency of clients.
pub const SLOT_TRANSFER_ADJUST_MS: u64 = 100;
/// Maximum milliseconds after which the transfer rate is adapted, if there are few requests to
/// measure.
pub const SLOT_TRANSFER_ADJUST_MS_MAX: u64 = 500;

/// Milliseconds that a transfer waits for a link of its own. After that it shares the main link.
pub const BULK_LINK_MS: u64 = 1000;

/// Milliseconds that an idle transfer link is kept.
pub const BULK_LINK_PAUSE_MS: u64 = 10_000;

/// Nice value of the thread that checks passwords. Clients wait for it, but while the node is busy, a
/// flood of logins takes only a quarter of one core from the others.
pub const LOGIN_NICE: i32 = 5;

/// Nice value of background threads, such as slot transfers and ring builds, for which no client
/// waits. When all threads are busy, Linux gives them a tenth of the time of a normal thread.
pub const BACKGROUND_NICE: i32 = 10;

/// Bytes of items in one chunk of a warm restart file. Reading or writing the file takes this much
/// memory, plus the size of the largest item.
pub const WARM_CHUNK_BYTES: usize = 1 << 20;

/// Bytes that are read at a time to skip an item that is larger than the limit.
pub const WARM_PIECE_BYTES: usize = 64 << 10;

/// Maximum age in seconds at which a cluster node still reads its warm restart file: half the
/// lifetime of a tombstone. The other half is left for the nodes to exchange missing data.
pub const WARM_AGE_S_MAX: u64 = TOMBSTONE_S as u64 / 2;

/// Milliseconds from which on a request is slow, unless `--slow-request` says otherwise. Most
/// requests take less than one.
pub const SLOW_REQUEST_MS: u64 = 10;
/// Slow requests that a node remembers. Each takes less than a kilobyte.
pub const SLOW_REQUESTS_KEPT: usize = 128;
/// Slow requests of one second that a node remembers, so that an overload does not replace all
/// earlier ones.
pub const SLOW_REQUESTS_PER_S: usize = 16;
