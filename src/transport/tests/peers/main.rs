//! Links between nodes, over real sockets.

mod files;
mod lanes;
mod links;
mod node;
mod strangers;
