//! One node's knowledge of all others, in four bytes for each, and the truth to compare it with.
//!
//! [`Members`](ringcached_cluster::Members) apply the same rules but also keep details that no ring
//! depends on.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The knowledge about one node: its generation, and whether the node is down or its info of that
/// generation is known. Zero: the node is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Fact(u32);

impl Fact {
    const DOWN: u32 = 1;
    const INFO: u32 = 2;

    fn new(generation: u64, what: u32) -> Self {
        Self((generation as u32) << 2 | what)
    }

    fn generation(self) -> u64 {
        u64::from(self.0 >> 2)
    }

    fn is_down(self) -> bool {
        self.0 & Self::DOWN != 0
    }

    /// The hash of this fact about a node, to be combined with others by XOR.
    fn hash(self, node: usize) -> u64 {
        match self.0 {
            0 => 0,
            fact => xxh3_64_with_seed(&fact.to_le_bytes(), node as u64),
        }
    }
}

/// One node's knowledge of all others.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeKnowledge {
    facts: Vec<Fact>,
    mix: u64,
}

impl NodeKnowledge {
    /// Records a node info of this generation.
    pub(crate) fn info(&mut self, node: usize, generation: u64) {
        let known = self.of(node);
        if generation > known.generation() || generation == known.generation() && !known.is_down() {
            self.put(node, Fact::new(generation, Fact::INFO));
        }
    }

    /// Records that a node is alive or suspect.
    pub(crate) fn alive(&mut self, node: usize, generation: u64) {
        if generation > self.of(node).generation() {
            self.put(node, Fact::new(generation, 0));
        }
    }

    /// Records that a node is down or has left.
    pub(crate) fn down(&mut self, node: usize, generation: u64) {
        if generation >= self.of(node).generation() {
            self.put(node, Fact::new(generation, Fact::DOWN));
        }
    }

    /// Whether the knowledge about all nodes except `me` is correct.
    pub(crate) fn is(&self, truth: &Truth, me: usize) -> bool {
        self.mix ^ self.of(me).hash(me) == truth.mix ^ truth.facts[me].hash(me)
    }

    /// Number of other nodes about which the knowledge is wrong or missing.
    pub(crate) fn mistakes(&self, truth: &Truth, me: usize) -> u64 {
        let known = self.facts.iter().copied().chain(std::iter::repeat(Fact::default()));
        let wrong = known.zip(&truth.facts).enumerate();
        wrong.filter(|&(node, (known, fact))| known != *fact && node != me).count() as u64
    }

    fn of(&self, node: usize) -> Fact {
        self.facts.get(node).copied().unwrap_or_default()
    }

    fn put(&mut self, node: usize, fact: Fact) {
        if node >= self.facts.len() {
            self.facts.resize(node + 1, Fact::default());
        }
        self.mix ^= self.facts[node].hash(node) ^ fact.hash(node);
        self.facts[node] = fact;
    }
}

/// The true state of all nodes.
#[derive(Debug)]
pub(crate) struct Truth {
    facts: Vec<Fact>,
    mix: u64,
}

impl Truth {
    /// Takes the generation of each node, and whether it is running.
    pub(crate) fn new(nodes: impl Iterator<Item = (u64, bool)>) -> Self {
        let fact = |(generation, is_live): (u64, bool)| {
            if is_live {
                Fact::new(generation, Fact::INFO)
            } else {
                Fact::new(generation, Fact::DOWN)
            }
        };
        let facts: Vec<Fact> = nodes.map(fact).collect();
        let hashes = facts.iter().enumerate().map(|(node, fact)| fact.hash(node));
        let mix = hashes.fold(0, |mix, hash| mix ^ hash);
        Self { facts, mix }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(of: &[(u64, bool)]) -> NodeKnowledge {
        let mut seen = NodeKnowledge::default();
        for (node, &(generation, is_live)) in of.iter().enumerate() {
            if is_live { seen.info(node, generation) } else { seen.down(node, generation) }
        }
        seen
    }

    #[test]
    fn what_a_node_knows_of_itself_does_not_count() {
        let so = [(1, true), (2, false), (1, true)];
        let truth = Truth::new(so.into_iter());
        let seen = seen(&so[..2]);
        assert!(seen.is(&truth, 2) && !seen.is(&truth, 1));
        assert_eq!((seen.mistakes(&truth, 2), seen.mistakes(&truth, 0)), (0, 1));
    }

    #[test]
    fn a_death_is_final_in_its_generation() {
        let truth = Truth::new([(3, true)].into_iter());
        let mut seen = seen(&[(3, false)]);
        seen.info(0, 3);
        seen.alive(0, 3);
        assert_eq!(seen.mistakes(&truth, 1), 1);
        seen.alive(0, 4);
        seen.down(0, 3);
        seen.info(0, 4);
        assert_eq!(seen.mistakes(&Truth::new([(4, true)].into_iter()), 1), 0);
    }

    #[test]
    fn one_without_a_info_is_not_known_yet() {
        let truth = Truth::new([(1, true)].into_iter());
        let mut seen = NodeKnowledge::default();
        seen.alive(0, 1);
        assert_eq!(seen.mistakes(&truth, 1), 1);
        seen.info(0, 1);
        assert_eq!(seen.mistakes(&truth, 1), 0);
    }
}
