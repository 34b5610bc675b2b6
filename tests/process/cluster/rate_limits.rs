//! Rate limits in a cluster that forwards requests.

use crate::support::cluster::Cluster;

#[test]
fn rate_limits_apply_at_the_receiving_node() {
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.start_node_with(1, "--rate-limit 5");
    let mut client = cluster[0].connect();
    for key in 0..100 {
        let request = format!("set key-{key} 0 0 1\r\nx\r\nget key-{key}\r\n");
        client.ask(&request, &format!("STORED\r\nVALUE key-{key} 0 1\r\nx\r\nEND\r\n"));
    }
    let mut client = cluster[1].connect();
    let refused = "SERVER_ERROR too many requests a second\r\n";
    client.ask("get a b c d e\r\nget f g h i j\r\n", &format!("END\r\n{refused}"));
}
