//! Searches the state space of the lock models: exhaustively to a depth, and by random walks beyond
//! it.
//!
//! `MODEL_EXTRA_DEPTH` adds to every depth, and `MODEL_WALKS` sets the number of walks.

use core::fmt::Debug;
use core::hash::Hash;
use ringrift_proto::rng::Rng;

use crate::seen::{Seen, fingerprint};

const WALKS: u64 = if cfg!(debug_assertions) { 300 } else { 20_000 };
const WALK_LENGTH: usize = 60;

/// The name of an invariant that does not hold.
pub type Violation = &'static str;

pub trait System {
    type State: Clone + Hash;
    type Step: Copy + Debug + PartialEq;

    fn initial(&self) -> Self::State;

    /// Returns the steps that are possible in `state`.
    fn steps(&self, state: &Self::State) -> Vec<Self::Step>;

    /// Takes a step and checks the invariants.
    fn apply(&self, state: &mut Self::State, step: Self::Step) -> Result<(), Violation>;
}

/// A system, and a scripted prefix of steps after which the search begins.
pub struct Search<'a, S: System> {
    pub name: &'a str,
    pub system: &'a S,
    pub prefix: &'a [S::Step],
}

type Counterexample<S> = (Violation, Vec<<S as System>::Step>);

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("the variable should be a number"))
}

impl<S: System> Search<'_, S> {
    /// Asserts that the invariants hold in every history of up to `depth` steps after the prefix.
    /// An optimised build goes one step further.
    pub fn assert_safe(&self, depth: usize) {
        let extra = env_number("MODEL_EXTRA_DEPTH").unwrap_or(u64::from(!cfg!(debug_assertions)));
        if let Err((violation, steps)) = self.exhaust(depth + extra as usize) {
            panic!("{}: {violation} after {steps:?}", self.name);
        }
    }

    /// Asserts that the invariants hold in every history of a system with finitely many states.
    pub fn assert_safe_at_any_depth(&self) {
        if let Err((violation, steps)) = self.exhaust(usize::MAX) {
            panic!("{}: {violation} after {steps:?}", self.name);
        }
    }

    /// Asserts that the invariants hold along random histories, which are far longer than
    /// exhaustive search can reach.
    pub fn assert_safe_on_walks(&self) {
        self.assert_safe_on(WALKS);
    }

    /// Like [`Self::assert_safe_on_walks`], with fewer walks for a system whose steps take long.
    pub fn assert_safe_on_costly_walks(&self) {
        self.assert_safe_on(WALKS / 10);
    }

    fn assert_safe_on(&self, walks: u64) {
        for seed in 0..env_number("MODEL_WALKS").unwrap_or(walks) {
            if let Err((violation, steps)) = self.walk(seed) {
                panic!("{}: {violation} after {:?}", self.name, self.shrink(steps));
            }
        }
    }

    /// Asserts that a history of up to `depth` steps after the prefix has this violation.
    pub fn assert_finds(&self, expected: Violation, depth: usize) {
        let Err((violation, steps)) = self.exhaust(depth) else {
            panic!("{} is not caught within {depth} steps", self.name);
        };
        println!("{}: {violation} after {steps:?}", self.name);
        assert_eq!(violation, expected, "{}", self.name);
    }

    /// Returns the state after the prefix and `steps`, or `None` if one of them is impossible.
    fn replay(&self, steps: &[S::Step]) -> Option<Result<S::State, Violation>> {
        let mut state = self.system.initial();
        for step in self.prefix.iter().chain(steps) {
            self.system.steps(&state).contains(step).then_some(())?;
            if let Err(violation) = self.system.apply(&mut state, *step) {
                return Some(Err(violation));
            }
        }
        Some(Ok(state))
    }

    fn start(&self) -> Result<S::State, Counterexample<S>> {
        let state = self.replay(&[]).unwrap_or_else(|| panic!("{}: impossible prefix", self.name));
        state.map_err(|violation| (violation, Vec::new()))
    }

    fn exhaust(&self, depth: usize) -> Result<(), Counterexample<S>> {
        let started_at = std::time::Instant::now();
        let mut seen = Seen::default();
        let mut frontier = vec![(self.start()?, Vec::new())];
        let mut reached = 0;
        while reached < depth && !frontier.is_empty() {
            reached += 1;
            for (state, path) in core::mem::take(&mut frontier) {
                for step in self.system.steps(&state) {
                    let mut next = state.clone();
                    let path = || [&path[..], &[step]].concat();
                    self.system.apply(&mut next, step).map_err(|violation| (violation, path()))?;
                    if seen.insert(fingerprint(&next)) && reached < depth {
                        frontier.push((next, path()));
                    }
                }
            }
        }
        println!(
            "{}: {} states to depth {reached}, {:?}",
            self.name,
            seen.len(),
            started_at.elapsed()
        );
        Ok(())
    }

    fn walk(&self, seed: u64) -> Result<(), Counterexample<S>> {
        let (mut rng, mut state, mut path) = (Rng::new(seed), self.start()?, Vec::new());
        for _ in 0..WALK_LENGTH {
            // The kind of step is drawn first, so that kinds with many variants do not crowd out
            // the others.
            let mut steps = self.system.steps(&state);
            let mut kinds = Vec::new();
            for kind in steps.iter().map(core::mem::discriminant) {
                if !kinds.contains(&kind) {
                    kinds.push(kind);
                }
            }
            if rng.below(2) == 0 {
                let kind = kinds[rng.below(kinds.len() as u64) as usize];
                steps.retain(|step| core::mem::discriminant(step) == kind);
            }
            let step = steps[rng.below(steps.len() as u64) as usize];
            path.push(step);
            self.system.apply(&mut state, step).map_err(|violation| (violation, path.clone()))?;
        }
        Ok(())
    }

    /// Removes the steps that a violation does not need.
    fn shrink(&self, mut steps: Vec<S::Step>) -> Vec<S::Step> {
        let without =
            |steps: &[S::Step], index: usize| [&steps[..index], &steps[index + 1..]].concat();
        let fails = |steps: &Vec<S::Step>| matches!(self.replay(steps), Some(Err(_)));
        while let Some(shorter) = (0..steps.len()).map(|index| without(&steps, index)).find(fails) {
            steps = shorter;
        }
        steps
    }
}
