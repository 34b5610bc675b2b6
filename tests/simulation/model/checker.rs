//! A model checker: it visits every state that a system can reach, the nearest ones first.

use std::collections::{HashMap, VecDeque};
use std::fmt::{Debug, Write};
use std::hash::{DefaultHasher, Hash, Hasher};

/// A system with more states is taken to be unbounded: its nodes count up forever.
const STATES_MAX: usize = 1_000_000;

/// A system with finitely many states.
pub(crate) trait Model {
    type State: Hash;
    type Step: Debug;

    fn initial_states(&self) -> Vec<Self::State>;

    /// Every possible step from a state, and the state right after it.
    fn next_states(&self, state: &Self::State) -> Vec<(Self::Step, Self::State)>;

    /// What the system does by itself after each step.
    fn settle(&self, state: &mut Self::State);

    /// Whether the step is a fault. The system must be able to recover without such steps.
    fn is_optional(&self, step: &Self::Step) -> bool;

    /// The property that a state violates.
    fn violation(&self, state: &Self::State) -> Option<&'static str>;

    /// Whether the system has recovered from all faults. It must be able to from every state.
    fn has_recovered(&self, state: &Self::State) -> bool;

    /// A few lines about a state, for traces.
    fn describe(&self, state: &Self::State) -> String;
}

/// All states that were visited, numbered in their order. Only hashes are kept: among a million
/// states, two have equal hashes with a probability of one in thirty million.
#[derive(Default)]
struct Visited {
    numbers: HashMap<u64, usize>,
    /// The hash of each state, and the state from which it was reached first.
    states: Vec<(u64, Option<usize>)>,
    /// The states from which each state can be reached without a fault.
    before: Vec<Vec<u32>>,
}

impl Visited {
    /// The number of a state, and whether it is new.
    fn add(&mut self, state: &impl Hash, from: Option<usize>) -> (usize, bool) {
        let hash = hash(state);
        let next = self.states.len();
        let number = *self.numbers.entry(hash).or_insert(next);
        if number == next {
            self.states.push((hash, from));
            self.before.push(Vec::new());
        }
        (number, number == next)
    }

    /// The hashes of the states from an initial one to this one.
    fn path_to(&self, state: usize) -> Vec<u64> {
        let path = std::iter::successors(Some(state), |&state| self.states[state].1);
        let mut path: Vec<u64> = path.map(|state| self.states[state].0).collect();
        path.reverse();
        path
    }

    /// The first state from which none of these can be reached without a fault.
    fn find_stuck(&self, mut reached: Vec<usize>) -> Option<usize> {
        let mut can_recover = vec![false; self.states.len()];
        while let Some(state) = reached.pop() {
            if !std::mem::replace(&mut can_recover[state], true) {
                reached.extend(self.before[state].iter().map(|&before| before as usize));
            }
        }
        can_recover.iter().position(|can_recover| !can_recover)
    }
}

fn hash(state: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

/// Visits all states, and returns how many there are.
///
/// # Errors
/// Returns one of the shortest paths to a state that violates a property.
pub(crate) fn visit_all<M: Model>(model: &M) -> Result<usize, String> {
    let mut visited = Visited::default();
    let mut queue = VecDeque::new();
    let mut recovered = Vec::new();
    for state in model.initial_states() {
        queue.push_back((visited.add(&state, None).0, state));
    }
    while let Some((number, state)) = queue.pop_front() {
        let is_within_limit = visited.states.len() < STATES_MAX;
        let violation = model.violation(&state);
        if let Some(violation) =
            violation.or((!is_within_limit).then_some("the state space is unbounded"))
        {
            return Err(trace(model, &visited.path_to(number), violation));
        }
        if model.has_recovered(&state) {
            recovered.push(number);
        }
        for (step, mut next) in model.next_states(&state) {
            model.settle(&mut next);
            let (next_number, is_new) = visited.add(&next, Some(number));
            if !model.is_optional(&step) {
                visited.before[next_number].push(number as u32);
            }
            if is_new {
                queue.push_back((next_number, next));
            }
        }
    }
    match visited.find_stuck(recovered) {
        Some(stuck) => Err(trace(model, &visited.path_to(stuck), "the nodes never recover")),
        None => Ok(visited.states.len()),
    }
}

/// Repeats the steps along a path, and lists them.
fn trace<M: Model>(model: &M, path: &[u64], violation: &str) -> String {
    let mut text = format!("{violation}, after {} steps:\n", path.len() - 1);
    let mut states = model.initial_states().into_iter();
    let mut state = states.find(|state| hash(state) == path[0]).expect("an initial state");
    text += &model.describe(&state);
    for &number in &path[1..] {
        let mut steps = model.next_states(&state).into_iter().map(|(step, mut next)| {
            model.settle(&mut next);
            (step, next)
        });
        let (step, next) = steps.find(|(_, next)| hash(next) == number).expect("the same steps");
        let _ = write!(text, "{step:?}\n{}", model.describe(&next));
        state = next;
    }
    text
}

/// No fault happens after this many steps of a random walk.
const FAULT_STEPS: usize = 60;

/// A system that needs more steps to recover never does.
const STEPS_MAX: usize = 500;

/// Takes random walks through a system that has too many states to visit them all.
///
/// # Errors
/// Returns the shortest path that violates a property.
pub(crate) fn random_walks<M: Model>(model: &M, walks: u64) -> Result<(), String> {
    let failed = (0..walks).filter_map(|walk| random_walk(model, walk));
    let shortest = failed.min_by_key(|(path, _)| path.len());
    shortest.map_or(Ok(()), |(path, violation)| Err(trace(model, &path, violation)))
}

/// Takes a random walk. Returns its states if it violates a property.
fn random_walk<M: Model>(model: &M, walk: u64) -> Option<(Vec<u64>, &'static str)> {
    let mut states = model.initial_states();
    let mut state = states.swap_remove(walk as usize % states.len());
    let mut path = vec![hash(&state)];
    for number in 0..STEPS_MAX {
        if let Some(violation) = model.violation(&state) {
            return Some((path, violation));
        }
        let random = hash(&(walk, number)) as usize;
        let mut steps = model.next_states(&state);
        let needs_fault = steps.iter().all(|(step, _)| model.is_optional(step));
        if number >= FAULT_STEPS || !random.is_multiple_of(4) && !needs_fault {
            steps.retain(|(step, _)| !model.is_optional(step));
        }
        if number >= FAULT_STEPS && model.has_recovered(&state) {
            return None;
        }
        if steps.is_empty() {
            break;
        }
        let chosen = random / 4 % steps.len();
        state = steps.swap_remove(chosen).1;
        model.settle(&mut state);
        let after = hash(&state);
        if path.last() != Some(&after) {
            path.push(after);
        }
    }
    (!model.has_recovered(&state)).then_some((path, "the nodes never recover"))
}
