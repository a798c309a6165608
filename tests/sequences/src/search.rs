//! Enumerates the sequences.
//!
//! An event that changes nothing is judged, but not continued: what could follow it also follows the shorter sequence.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Mutex;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::event::{Event, Gap};
use crate::judge::Verdict;
use crate::player::Player;
use crate::promoter::Defect;
use crate::scaler::{Boot, Size};
use crate::setup::{Setup, Shape};
use crate::summary::{Summary, catch_panic, on_all_processors};

/// A cluster that cannot be copied is used again after events without effect, until they have taken this long.
const REUSE_MAX: Duration = Duration::from_millis(100);

/// Plays one sequence, and prints what happens.
///
/// # Panics
/// If a promise is broken.
pub fn play<C: Cluster>(setup: impl Into<Setup>, events: &[(Gap, Event)]) {
    if let Err(broken) = replay::<C>(setup.into(), None, events, true).and_then(|mut player| player.finish())
    {
        panic!("{broken}");
    }
}

fn replay<C: Cluster>(
    setup: Setup,
    defect: Option<Defect>,
    events: &[(Gap, Event)],
    is_verbose: bool,
) -> Verdict<Player<C>> {
    let mut player = Player::new(setup, defect, is_verbose)?;
    for (gap, event) in events {
        player.pass(*gap)?;
        player.play(*event)?;
    }
    Ok(player)
}

/// Which sequences to play.
#[derive(Clone, Debug)]
pub struct Search {
    /// The most events in a sequence.
    pub length: usize,
    /// Of the longest sequences, only about one in this many is played.
    pub one_in: u64,
    /// Chooses that sample.
    pub seed: u64,
    /// With 0 or 1, only every other first event is played, so that two searches can share a sample.
    pub half: Option<usize>,
    /// Unless it is empty, only the events whose names contain one of these texts are played.
    pub only: Vec<String>,
    /// Whether each sequence is played under each kind of scaler.
    pub has_scaler: bool,
    /// With a defect, the search should fail.
    pub defect: Option<Defect>,
}

impl Search {
    /// Selects every sequence of up to this length, without a scaler or a defect.
    #[must_use]
    pub const fn all(length: usize) -> Self {
        Self { length, one_in: 1, seed: 0, half: None, only: Vec::new(), has_scaler: false, defect: None }
    }

    /// Plays the sequences on all processors.
    ///
    /// # Panics
    /// If a cluster breaks a promise before its first event.
    #[must_use]
    pub fn run<C: Cluster>(&self) -> Summary {
        let first_events = |(shape, path): (Shape, Vec<_>)| {
            let player = replay::<C>(shape.into(), self.defect, &path, false).expect("the cluster starts");
            player.events().into_iter().map(move |event| (shape, path.clone(), event))
        };
        let mut queue: Vec<_> = self.beginnings::<C>().into_iter().flat_map(first_events).collect();
        if let Some(half) = self.half {
            queue = queue.into_iter().skip(half).step_by(2).collect();
        }
        let summary = Mutex::default();
        on_all_processors(queue.into_iter().rev(), |(shape, path, event)| {
            let mut branch = Branch { search: self, summary: &summary, shape, path };
            branch.try_each::<C>(None, Gap::AtOnce, vec![event]);
        });
        summary.into_inner().expect("no thread panics")
    }

    fn beginnings<C: Cluster>(&self) -> Vec<(Shape, Vec<(Gap, Event)>)> {
        use Shape::{Five, Node, Plain, Standby, Three, Zones};
        if !self.has_scaler {
            return C::SHAPES.iter().map(|shape| (*shape, Vec::new())).collect();
        }
        let boots = [Three, Standby, Five, Zones, Plain, Node]
            .into_iter()
            .flat_map(|it| [(it, Boot::Quick), (it, Boot::Slow)]);
        let sizes = |(shape, boot)| {
            [Size::Stated, Size::Unstated].map(|size| (shape, vec![(Gap::AtOnce, Event::Scale(size, boot))]))
        };
        let others = [(Zones, Boot::WrongZone), (Standby, Boot::SameName), (Five, Boot::SameAddress)];
        boots.chain(others).flat_map(sizes).collect()
    }
}

/// The sequences that begin with `path`.
struct Branch<'a> {
    search: &'a Search,
    summary: &'a Mutex<Summary>,
    shape: Shape,
    path: Vec<(Gap, Event)>,
}

impl Branch<'_> {
    /// Continues the path with each of the events. `spare` is a cluster on which the gap has passed.
    fn try_each<C: Cluster>(&mut self, mut spare: Option<Player<C>>, gap: Gap, mut events: Vec<Event>) {
        let only = &self.search.only;
        events.retain(|event| only.is_empty() || only.iter().any(|it| format!("{event:?}").contains(it)));
        let due_at = spare.as_ref().map_or(Duration::ZERO, Player::now);
        for event in events {
            let player = spare.as_ref().and_then(Player::copy).or_else(|| spare.take());
            let Some(mut player) = player.or_else(|| self.after_gap(None, gap)) else { return };
            self.path.push((gap, event));
            let has_effect = self.judge::<C, _>(|| player.play(event));
            self.count(has_effect != Some(false));
            match has_effect {
                Some(true) => self.continue_and_finish(player),
                Some(false) if spare.is_none() && player.now() <= due_at + REUSE_MAX => spare = Some(player),
                _ => {}
            }
            self.path.pop();
        }
    }

    fn continue_and_finish<C: Cluster>(&mut self, mut player: Player<C>) {
        for gap in [Gap::AtOnce, Gap::Settled, Gap::Expired] {
            if let Some(next) = self.is_selected(gap).then(|| self.after_gap(player.copy(), gap)).flatten() {
                let events = next.events();
                self.try_each(Some(next), gap, events);
            }
        }
        self.judge::<C, _>(|| player.finish());
    }

    fn length(&self) -> usize {
        self.path.len() - usize::from(self.search.has_scaler)
    }

    fn is_selected(&self, gap: Gap) -> bool {
        match self.search.length - self.length() {
            0 => false,
            1 => {
                let mut hasher = DefaultHasher::new();
                format!("{:?}", (self.shape, &self.path, gap)).hash(&mut hasher);
                hasher.finish() % self.search.one_in == self.search.seed % self.search.one_in
            }
            _ => true,
        }
    }

    /// Lets the gap pass after the path, which is played again unless there is a copy.
    fn after_gap<C: Cluster>(&self, copy: Option<Player<C>>, gap: Gap) -> Option<Player<C>> {
        self.judge::<C, _>(|| {
            let mut player =
                copy.map_or_else(|| replay(self.shape.into(), self.search.defect, &self.path, false), Ok)?;
            player.pass(gap).map(|()| player)
        })
    }

    fn count(&self, has_effect: bool) {
        self.summary.lock().expect("no thread panics").count_sequence(self.length(), has_effect);
    }

    /// Records a broken promise or a panic.
    fn judge<C, T>(&self, action: impl FnOnce() -> Verdict<T>) -> Option<T> {
        let verdict = catch_panic(action);
        if let Err(broken) = &verdict {
            self.summary.lock().expect("no thread panics").record::<C>(
                broken,
                self.shape.into(),
                &self.path,
                None,
            );
        }
        verdict.ok()
    }
}
