//! The modules of `src/` in layers, lowest first: dependencies only point down.

/// What a module may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nature {
    /// No clock, randomness, async, locks or I/O, and of the outside crates only these.
    Pure(&'static [&'static str]),
    /// Anything.
    Impure,
}

/// A top-level module: a folder of `src/`, or a single file in it.
#[derive(Debug)]
pub(crate) struct Module {
    pub(crate) name: &'static str,
    pub(crate) nature: Nature,
}

const fn pure(name: &'static str, crates: &'static [&'static str]) -> Module {
    Module { name, nature: Nature::Pure(crates) }
}

const fn worldly(name: &'static str) -> Module {
    Module { name, nature: Nature::Impure }
}

/// A module uses only the modules before it. A module may be listed here before it exists; a module
/// that is not listed fails the test.
const LAYERS: [Module; 15] = [
    pure("limits", &["xxhash_rust"]),
    pure("ring", &["xxhash_rust"]),
    pure("item", &["xxhash_rust", "bytes"]),
    pure("memcache", &["base64", "bytes", "itoa", "memchr", "xxhash_rust"]),
    pure("cluster", &["xxhash_rust"]),
    pure("wire", &["xxhash_rust", "bytes", "bincode"]),
    pure("report", &["serde", "utoipa"]),
    worldly("lock"),
    worldly("store"),
    worldly("net"),
    worldly("node"),
    worldly("admin"),
    worldly("client"),
    worldly("lab"),
    worldly("cli"),
];

/// The modules inside `node`, in layers by the same rule. Its test nodes use several of them, and
/// belong to no layer.
const NODE_LAYERS: [&str; 18] = [
    "clock",
    "rate_limit",
    "users",
    "settings",
    "observe",
    "shared_view",
    "peers",
    "shared",
    "local_reads",
    "statistics",
    "router",
    "command",
    "session",
    "replication",
    "peer_server",
    "control",
    "warm",
    "server",
];

/// The module with this name inside `node`, and how many modules lie below it.
pub(crate) fn find_in_node(name: &str) -> Option<(usize, &'static str)> {
    NODE_LAYERS.into_iter().enumerate().find(|&(_, room)| room == name)
}

/// The module with this name, and how many modules lie below it.
pub(crate) fn find(name: &str) -> Option<(usize, &'static Module)> {
    LAYERS.iter().enumerate().find(|(_, room)| room.name == name)
}

/// The outside crates that at least one pure module may use.
pub(crate) fn allowed_anywhere() -> impl Iterator<Item = &'static str> {
    let lists = LAYERS.iter().filter_map(|room| match room.nature {
        Nature::Pure(crates) => Some(crates),
        Nature::Impure => None,
    });
    lists.flatten().copied()
}
