//! What clients read when too few copies acknowledge a write.

use crate::support::cluster::{Cluster, wait_until_all_serve};
use crate::support::connection::binary_request;

#[test]
fn unacknowledged_quiet_writes_return_an_error() {
    // The other owner rejects values of this length.
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.start_node_with(1, "-I 2k");
    wait_until_all_serve(&cluster);
    let mut client = cluster[0].connect();
    let value = "v".repeat(5000);
    let error = "SERVER_ERROR write not acknowledged\r\n";
    let mut seen = 0;
    for number in 0..40 {
        let key = format!("key-{number}");
        if client.request(&format!("ms {key} 5000\r\n{value}\r\n")).unwrap() != error {
            // The other node is the primary of this key.
            continue;
        }
        seen += 1;
        let quiet = format!("ms {key} 5000 q\r\n{value}\r\nmn\r\n");
        client.ask(&quiet, &format!("{error}MN\r\n"));
        let noreply = format!("set {key} 0 0 5000 noreply\r\n{value}\r\nmn\r\n");
        client.ask(&noreply, "MN\r\n");
        // A `set` and a quiet `set`, each followed by a no-op.
        for opcode in [0x01, 0x11] {
            let requests =
                [binary_request(opcode, &[0; 8], &key, &value), binary_request(0x0a, &[], "", "")];
            assert_eq!(cluster[0].connect().binary_status(&requests.concat()), 0x86);
        }
    }
    assert!(seen > 5, "{seen}");
}
