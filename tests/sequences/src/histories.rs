//! Plays random histories: longer sequences on random set-ups, with events that the enumeration lacks.

use std::ops::Range;
use std::sync::Mutex;

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::Cluster;
use crate::event::{Event, Gap};
use crate::judge::Verdict;
use crate::player::Player;
use crate::scaler::{Boot, Size};
use crate::setup::{Setup, Shape};
use crate::summary::{Summary, catch_panic, on_all_processors, promise};

const EVENTS_MAX: usize = 12;
const SHAPES: [Shape; 9] = [
    Shape::Three,
    Shape::Standby,
    Shape::Five,
    Shape::Zones,
    Shape::FiveAndStandby,
    Shape::OnePerZone,
    Shape::Stable,
    Shape::Four,
    Shape::MinQuorum,
];
const GAPS: [Gap; 7] =
    [Gap::AtOnce, Gap::Brief, Gap::Brief, Gap::Settled, Gap::Settled, Gap::Minutes, Gap::Expired];

/// Which histories to play.
#[derive(Clone, Debug)]
pub struct Histories {
    /// One history is played for each seed. If there is only one, what happens in it is printed.
    pub seeds: Range<u64>,
    /// Whether a scaler runs in each.
    pub has_scaler: bool,
}

impl Histories {
    /// Plays the histories on all processors, and shrinks those that fail.
    #[must_use]
    pub fn run<C: Cluster>(&self) -> Summary {
        let summary = Mutex::new(Summary::default());
        on_all_processors(self.seeds.clone(), |seed| {
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            let mut history = History { setup: draw_setup(&mut random), events: Vec::new() };
            let verdict = catch_panic(|| history.draw_and_play::<C>(&mut random, self.has_scaler));
            let failure = verdict.err().map(|broken| history.shrink::<C>(broken));
            if self.seeds.end - self.seeds.start == 1 {
                let _ = catch_panic(|| history.replay::<C>(true));
            }
            let mut summary = summary.lock().expect("no thread panics");
            summary.count_history();
            if let Some(broken) = failure {
                summary.record::<C>(&broken, history.setup, &history.events, Some(seed));
            }
        });
        summary.into_inner().expect("no thread panics")
    }
}

fn draw_setup(random: &mut Xoshiro256PlusPlus) -> Setup {
    Setup {
        shape: pick(random, &SHAPES),
        min_quorum: pick(random, &[0, 0, 0, 3, 3, 4, 5]),
        has_node_floor: random.random_ratio(1, 3),
        only_when_replaced: random.random_ratio(1, 4),
        dead_after_seconds: pick(random, &[3, 5, 5, 30]),
        round_trip_millis: pick(random, &[0, 0, 20, 100, 200, 300]),
    }
}

fn pick<T: Copy>(random: &mut Xoshiro256PlusPlus, choices: &[T]) -> T {
    *choices.choose(random).expect("there is a choice")
}

#[derive(Clone, Debug)]
struct History {
    setup: Setup,
    events: Vec<(Gap, Event)>,
}

impl History {
    /// Draws each event from those that are possible by then.
    fn draw_and_play<C: Cluster>(&mut self, random: &mut Xoshiro256PlusPlus, has_scaler: bool) -> Verdict {
        let mut player = Player::<C>::new(self.setup, None, false)?;
        if has_scaler {
            let size = pick(random, &[Size::Stated, Size::Stated, Size::Unstated]);
            let scale = Event::Scale(size, pick(random, &Boot::ALL));
            self.events.push((Gap::AtOnce, scale));
            player.play(scale)?;
        }
        // Few operators are busy, and their requests would otherwise hide what failures alone cause.
        let requests_in_ten = pick(random, &[0, 2, 5]);
        for _ in 0..random.random_range(1..=EVENTS_MAX) {
            let gap = pick(random, &GAPS);
            // The gap belongs to the history even if a promise is broken during it.
            self.events.push((gap, Event::Nothing));
            player.pass(gap)?;
            let (incidents, requests) = player.choices();
            let is_request = random.random_ratio(requests_in_ten, 10);
            let event = pick(random, if is_request { &requests } else { &incidents });
            self.events.pop();
            self.events.push((gap, event));
            player.play(event)?;
        }
        player.finish()
    }

    /// Returns `Ok` too if an event is impossible, as after the removal of an earlier one.
    fn replay<C: Cluster>(&self, is_verbose: bool) -> Verdict {
        let mut player = Player::<C>::new(self.setup, None, is_verbose)?;
        for (gap, event) in &self.events {
            player.pass(*gap)?;
            let (incidents, requests) = player.choices();
            if !matches!(event, Event::Scale(..)) && !incidents.contains(event) && !requests.contains(event) {
                return Ok(());
            }
            player.play(*event)?;
        }
        player.finish()
    }

    /// Simplifies the history for as long as it breaks the same promise, and returns how it does in the end.
    fn shrink<C: Cluster>(&mut self, mut broken: String) -> String {
        'simplify: loop {
            for simpler in self.simplifications() {
                if let Err(text) = catch_panic(|| simpler.replay::<C>(false))
                    && promise(&text) == promise(&broken)
                {
                    (*self, broken) = (simpler, text);
                    continue 'simplify;
                }
            }
            return broken;
        }
    }

    /// Returns the histories with one or two events fewer, then those with a usual setting or a shorter gap.
    fn simplifications(&self) -> Vec<Self> {
        let mut simpler = Vec::new();
        let without = |dropped: &[usize]| {
            let mut events = self.events.clone();
            for at in dropped {
                events.remove(*at);
            }
            Self { events, ..*self }
        };
        for at in (0..self.events.len()).rev() {
            simpler.push(without(&[at]));
        }
        for later in 0..self.events.len() {
            for earlier in 0..later {
                simpler.push(without(&[later, earlier]));
            }
        }
        let (setup, usual) = (self.setup, Setup::from(self.setup.shape));
        let setups = [
            Setup { min_quorum: usual.min_quorum, ..setup },
            Setup { has_node_floor: usual.has_node_floor, ..setup },
            Setup { only_when_replaced: usual.only_when_replaced, ..setup },
            Setup { dead_after_seconds: usual.dead_after_seconds, ..setup },
            Setup { round_trip_millis: usual.round_trip_millis, ..setup },
        ];
        for changed in setups.into_iter().filter(|it| *it != setup) {
            simpler.push(Self { setup: changed, events: self.events.clone() });
        }
        for (at, (gap, _)) in self.events.iter().enumerate() {
            for shorter in [Gap::AtOnce, Gap::Settled].into_iter().filter(|it| it < gap) {
                let mut history = self.clone();
                history.events[at].0 = shorter;
                simpler.push(history);
            }
        }
        simpler
    }
}
