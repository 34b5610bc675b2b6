//! Links between nodes, over real sockets.

mod certificates;
mod handshake;
mod lanes;
mod links;
mod node;
