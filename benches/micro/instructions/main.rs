//! The cases that `instructions.sh` counts. This program only runs under callgrind.

mod callgrind;
mod cluster;
mod lookups;
mod routes;
mod single_node;
mod workload;

fn main() {
    lookups::run();
    routes::run();
    single_node::run();
}
