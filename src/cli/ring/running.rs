//! Asks a node for the ring of its cluster.

use super::cluster::{Cluster, NamedNode, is_name};
use super::cluster_file::node_id;
use crate::operator::ClientArgs;
use ringcached_client::internal::{RingMember, RingStatistics};
use ringcached_cluster::Capability;
use ringcached_terminal::{CliError, Exit, output};

/// The members and the layout of the running cluster. A note on stderr says where they come from,
/// and which members aren't doing their share at the moment.
pub(super) fn cluster(args: &ClientArgs) -> Result<Cluster, CliError> {
    let node = args.node().map_err(with_alternative)?;
    let address = node.address();
    let reply = node.ask("stats ring").map_err(with_alternative)?;
    let RingStatistics { layout, members, .. } = RingStatistics::read(&reply)
        .map_err(|why| CliError::failed(format!("{address} has no ring: {why}")))?;
    if members.is_empty() {
        return Err(CliError::failed(format!("{address} has no ring yet: it is still joining")));
    }
    output::note(format_args!("Using the ring of the cluster at {address}."));
    for member in members.iter().filter(|member| member.capability != Capability::Executes) {
        let name = named(member).name;
        output::note(format_args!("{name} is on the ring, but isn't serving right now."));
    }
    let mut members: Vec<NamedNode> = members.iter().map(named).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Cluster::new(layout, members)
}

/// A member under its name, or under its ID if the name can't stand in for that.
fn named(member: &RingMember) -> NamedNode {
    let RingMember { node, name, zone, .. } = member;
    let is_usable = is_name(name) && node_id(name) == node.id;
    NamedNode {
        name: if is_usable { name.clone() } else { node.id.to_string() },
        zone: (!zone.is_empty()).then(|| zone.clone()),
        weight: node.weight,
    }
}

fn with_alternative(error: CliError) -> CliError {
    if error.exit() != Exit::CannotConnect {
        return error;
    }
    error.reworded(format_args!(
        "{error}\nTo look at a cluster that isn't running, describe it with --nodes or \
         --cluster-file."
    ))
}
