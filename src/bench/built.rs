//! An algorithm built for one cluster, and the counts of its load and movement.

use super::conditions::Conditions;
use super::keys::Keys;
use super::placement::{Algorithm, Placement, Setup};
use super::timing;
use ringcached_ring::COPIES_MAX;
use ringcached_ring::analysis::{Movement, Tally, fair_shares};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The load of every node, relative to its fair share, in the order of the setup's nodes.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    /// Slots or keys owned as primary.
    pub primaries: Vec<f64>,
    /// Slots or keys owned in any role.
    pub copies: Vec<f64>,
    /// The greatest relative growth of one survivor's primaries when a node fails and the second
    /// owners take over. `None` without second owners.
    pub survivor_gain: Option<f64>,
}

/// One placement, with the slots or the sampled keys by which its load and movement are counted.
pub(super) struct Built<'a> {
    pub(super) placement: Box<dyn Placement>,
    pub(super) setup: Setup,
    /// Time spent on building the placement.
    pub(super) time: Duration,
    pub(super) copies: u8,
    /// The sampled keys; `None` if slots are counted.
    keys: Option<Cow<'a, Keys>>,
}

/// Time limit for one pass over the sampled keys. Slow algorithms are sampled with fewer keys.
const SAMPLE_BUDGET: Duration = Duration::from_millis(400);

impl<'a> Built<'a> {
    pub(super) fn new(
        algorithm: &Algorithm,
        setup: Setup,
        conditions: &'a Conditions,
    ) -> Result<Self, String> {
        let start = Instant::now();
        let placement = (algorithm.build)(&setup)?;
        let time = start.elapsed();
        let nodes = u8::try_from(setup.nodes.len()).unwrap_or(u8::MAX);
        let copies = if algorithm.replicated { setup.layout.copies.min(nodes) } else { 1 };
        let counts_slots = conditions.count_slots && placement.slots().is_some();
        let keys = (!counts_slots).then(|| sample(&*placement, &conditions.keys));
        Ok(Self { placement, setup, time, copies, keys })
    }

    /// Builds the algorithm for a changed cluster and counts the same keys on it.
    pub(super) fn rebuilt(&self, algorithm: &Algorithm, setup: Setup) -> Result<Built<'_>, String> {
        let placement = (algorithm.build)(&setup)?;
        let nodes = u8::try_from(setup.nodes.len()).unwrap_or(u8::MAX);
        let keys = self.keys.as_deref().map(Cow::Borrowed);
        Ok(Built { placement, copies: self.copies.min(nodes), setup, time: Duration::ZERO, keys })
    }

    /// The number of sampled keys; `None` if slots are counted.
    pub(super) fn sampled(&self) -> Option<usize> {
        self.keys.as_ref().map(|keys| keys.len())
    }

    /// Counts the load of every node, relative to its fair share.
    pub(super) fn spread(&self) -> Spread {
        let nodes = self.setup.nodes.len();
        let mut primaries = vec![0_u32; nodes];
        let mut copies = vec![0_u32; nodes];
        let mut successors: BTreeMap<(u16, u16), u32> = BTreeMap::new();
        let mut buffer = [0; COPIES_MAX as usize];
        for place in 0..self.places() {
            let owners = self.owners_at(place, &mut buffer);
            primaries[owners[0] as usize] += 1;
            for &owner in owners {
                copies[owner as usize] += 1;
            }
            if let [primary, successor, ..] = *owners {
                *successors.entry((primary, successor)).or_default() += 1;
            }
        }
        let gain = |((_, successor), count): (&(u16, u16), &u32)| {
            f64::from(*count) / f64::from(primaries[*successor as usize].max(1))
        };
        let survivor_gain =
            successors.iter().map(|(pair, count)| gain((pair, count))).reduce(f64::max);
        let places = self.places() as f64;
        let fair = fair_shares(&self.setup.nodes, self.copies);
        let ratio = |(&held, fair): (&u32, f64)| f64::from(held) / places / fair;
        Spread {
            primaries: primaries.iter().zip(fair.iter().map(|f| f.primaries)).map(ratio).collect(),
            copies: copies.iter().zip(fair.iter().map(|f| f.copies)).map(ratio).collect(),
            survivor_gain,
        }
    }

    /// Counts which owners change between this placement and another one of the same keys.
    pub(super) fn movement_to(&self, other: &Built) -> Movement {
        let mut tally =
            Tally::new((&self.setup.nodes, self.copies), (&other.setup.nodes, other.copies));
        let mut from = [0; COPIES_MAX as usize];
        let mut to = [0; COPIES_MAX as usize];
        for place in 0..self.places() {
            tally.compare(self.owners_at(place, &mut from), other.owners_at(place, &mut to));
        }
        tally.movement()
    }

    /// The number of slots or sampled keys to count.
    fn places(&self) -> usize {
        self.sampled().unwrap_or_else(|| self.placement.slots().unwrap_or(0) as usize)
    }

    /// The owners of one slot or sampled key.
    fn owners_at<'b>(&self, place: usize, buffer: &'b mut [u16]) -> &'b [u16] {
        let owners = &mut buffer[..self.copies as usize];
        let found = match self.keys.as_ref().and_then(|keys| keys.at(place)) {
            Some(key) => self.placement.owners(key, owners),
            None => self.placement.slot_owners(place as u32, owners),
        };
        &buffer[..found]
    }
}

fn sample<'a>(placement: &dyn Placement, keys: &'a Keys) -> Cow<'a, Keys> {
    match timing::affordable(placement, keys, SAMPLE_BUDGET) {
        count if count >= keys.len() => Cow::Borrowed(keys),
        count => Cow::Owned(keys.first(count)),
    }
}
