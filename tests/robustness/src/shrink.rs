//! Reduces a failed plan to the steps that matter, by delta debugging.

use std::ops::Range;

use crate::plan::{Plan, Step};

/// Returns a plan that still fails, and from which no single step can be dropped. A run takes minutes and mostly waits,
/// so `fails` gets `jobs` candidates at once.
pub(crate) fn shrink(mut plan: Plan, jobs: usize, fails: impl Fn(&Plan) -> bool + Sync) -> Plan {
    let mut tried = vec![plan.clone()];
    loop {
        let mut batch = Vec::new();
        for candidate in candidates(&plan) {
            if batch.len() < jobs && !tried.contains(&candidate) {
                tried.push(candidate.clone());
                batch.push(candidate);
            }
        }
        if batch.is_empty() {
            return plan;
        }
        batch.sort_by_key(|candidate| candidate.steps.len());
        let failed = std::thread::scope(|scope| {
            let runs = Vec::from_iter(batch.iter().map(|candidate| scope.spawn(|| fails(candidate))));
            runs.into_iter().position(|run| run.join().expect("a run does not panic"))
        });
        if let Some(position) = failed {
            plan = batch.swap_remove(position);
        }
    }
}

/// Splits the steps into halves, quarters and so on, and returns each part alone and the rest without it.
fn candidates(plan: &Plan) -> Vec<Plan> {
    let length = plan.steps.len();
    let mut candidates = Vec::new();
    let sizes =
        std::iter::successors(Some(length.div_ceil(2).max(1)), |size| (*size > 1).then(|| size.div_ceil(2)));
    for size in sizes {
        let parts: Vec<Range<usize>> = (0..length).step_by(size).map(|start| start..start + size).collect();
        candidates.extend(parts.iter().map(|part| keep(plan, |step| part.contains(&step))));
        candidates.extend(parts.iter().map(|part| keep(plan, |step| !part.contains(&step))));
    }
    candidates
}

/// Keeps the time between the remaining steps, so that the same faults overlap.
fn keep(plan: &Plan, is_kept: impl Fn(usize) -> bool) -> Plan {
    let mut steps = Vec::new();
    let mut pause = 0;
    for (index, step) in plan.steps.iter().enumerate() {
        pause = if steps.is_empty() { step.after_s } else { pause + step.after_s };
        if is_kept(index) {
            steps.push(Step { after_s: std::mem::take(&mut pause), ..*step });
        }
    }
    Plan { cluster: plan.cluster.clone(), steps }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Action, Shape, Target};

    #[test]
    fn only_needed_steps_remain_with_their_distance() {
        let step = |choice| Step { after_s: 2, action: Action::Settle, on: Target::All, for_s: 0, choice };
        let plan = Plan { cluster: Shape::default(), steps: (0..11).map(step).collect() };
        for jobs in [1, 8] {
            let fails =
                |plan: &Plan| [3, 9].iter().all(|needed| plan.steps.iter().any(|it| it.choice == *needed));
            assert_eq!(shrink(plan.clone(), jobs, fails).steps, [step(3), Step { after_s: 12, ..step(9) }]);
            assert_eq!(shrink(plan.clone(), jobs, |_| false), plan);
            assert_eq!(shrink(plan.clone(), jobs, |_| true).steps, []);
        }
    }
}
