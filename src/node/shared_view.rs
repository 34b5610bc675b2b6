//! The current cluster view. All workers of a node share it, and it is replaced as a whole.

use ringcached_cluster::ClusterView;
use ringcached_sync::{Published, Subscriber};

/// The place where the current view is published.
pub type SharedView = Published<ClusterView>;

/// One worker's access to the current view.
pub(crate) type ViewReader = Subscriber<ClusterView>;
