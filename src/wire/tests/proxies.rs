//! The frames of the multiplexed protocol, which proxies and nodes of neighbouring releases exchange.
//!
//! The protocol crate pins the frame prefix, and the requests and responses for items.

use ringcached_protocol::item::Failure;
use ringcached_protocol::mux::{
    FlushTiming, MUX_VERSION, MuxFlush, MuxFrame, MuxMember, MuxMemberState, MuxReply, MuxRequest,
    MuxResult, MuxSlowRequest, NodeLimits, NodeUsage, ProxyStats,
};

/// The bytes before the head of a frame, which hold its lengths.
const PREFIX_BYTES: usize = 6;

#[test]
fn the_frames_of_a_proxy_never_change() {
    assert_eq!(MUX_VERSION, 1, "pin the frames of the new version too");
    let stats = ProxyStats {
        id: 1,
        connections: 2,
        requests: 3,
        failed_reads: 4,
        failed_writes: 5,
        pending_removals: 6,
        dropped_removals: 7,
        dropped_ago_ms: 8,
        latency_us: Some([9, 10]),
        stalled_ms: 11,
    };
    let slow = MuxSlowRequest {
        proxy: 1,
        serial: 2,
        time_ms: 3,
        client: "c",
        command: "g",
        key: b"k",
        batch: 4,
        total_us: 5,
        queued_us: 6,
        waited_for: "w",
    };
    let flush =
        |timing| MuxRequest::Flush(MuxFlush { number: 1, deadline_ms: 2, prefix: b"p", timing });
    for (request, golden) in [
        (MuxRequest::Ping, &b"\x01"[..]),
        (
            MuxRequest::Proxy { name: "p", version: "v", stats, slow_node: "s" },
            b"\x02\x01p\x01v\x01\x02\x03\x04\x05\x06\x07\x08\x01\x09\x0a\x0b\x01s",
        ),
        (flush(FlushTiming::After(3)), b"\x03\x01\x02\x01p\x00\x03"),
        (flush(FlushTiming::Late(3)), b"\x03\x01\x02\x01p\x01\x03"),
        (MuxRequest::SlowRequest(slow), b"\x04\x01\x02\x03\x01c\x01g\x01k\x04\x05\x06\x01w"),
    ] {
        let mut bytes = Vec::new();
        request.write_head(0, &mut bytes);
        assert_eq!(&bytes[PREFIX_BYTES..], golden, "{request:?}");
        assert_eq!(MuxFrame::<MuxRequest<'_>>::parse(&bytes).unwrap().unwrap().head, request);
    }
}

#[test]
fn the_frames_of_a_node_never_change() {
    let item = |result| MuxReply::Item { number: 7, result };
    let view = |has_majority, is_outdated| MuxReply::View {
        fingerprint: 5,
        clock_ms: 6,
        is_strict: true,
        has_majority,
        is_outdated,
        reads_replicas: false,
        detection_ms: 7,
    };
    let limits = NodeLimits { payload_bytes_max: 6, cas_enabled: true };
    let usage = NodeUsage { items: 1, bytes: 2, bytes_max: 3, evictions: 4 };
    for (reply, golden) in [
        (item(MuxResult::Postponed { value_len: 9 }), &[0, 7, 1, 9][..]),
        (item(MuxResult::Failed(Failure::TooLarge)), &[0, 7, 2, 0]),
        (item(MuxResult::Late), &[0, 7, 3]),
        (item(MuxResult::RateLimited), &[0, 7, 4]),
        (item(MuxResult::Denied("d")), &[0, 7, 5, 1, b'd']),
        (MuxReply::Hello { node: 5, limits }, &[1, 5, 6, 1]),
        (view(true, false), &[2, 5, 6, 1, 1, 0, 0, 7]),
        (view(false, true), &[2, 5, 6, 1, 0, 1, 0, 7]),
        (MuxReply::Pong { clock_ms: 4 }, &[3, 4]),
        (MuxReply::Usage(usage), &[4, 1, 2, 3, 4]),
    ] {
        let mut bytes = Vec::new();
        reply.write_head(0, &mut bytes);
        assert_eq!(&bytes[PREFIX_BYTES..], golden, "{reply:?}");
        assert_eq!(MuxFrame::<MuxReply<'_>>::parse(&bytes).unwrap().unwrap().head, reply);
    }
}

#[test]
fn the_members_of_a_view_never_change() {
    for (state, number) in
        [(MuxMemberState::NotServing, 0), (MuxMemberState::Serving, 1), (MuxMemberState::Down, 2)]
    {
        let mut bytes = Vec::new();
        MuxMember { node: 5, state, serves_since: 6, address: "a" }.write(&mut bytes);
        assert_eq!(bytes, [5, number, 6, 1, b'a']);
    }
}
