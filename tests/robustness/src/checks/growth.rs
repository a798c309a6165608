//! Tells a leak from spikes and from caches that fill.

/// The samples per window that are needed to detect a trend.
const SAMPLES_MIN: usize = 40;

/// Splits the samples into five windows, and returns the minimums of the last four if they rise steadily by more than
/// `allowed`. Caches fill in the first window, and minimums hide spikes.
pub(super) fn steady_growth(samples: &[u64], allowed: u64) -> Option<Vec<u64>> {
    let window = Some(samples.len() / 5).filter(|window| *window >= SAMPLES_MIN)?;
    let minimums: Vec<u64> =
        samples.chunks_exact(window).skip(1).filter_map(|it| it.iter().copied().min()).collect();
    (minimums.is_sorted_by(|before, after| before < after) && minimums[3] - minimums[0] > allowed)
        .then_some(minimums)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grows(samples: u64, value: impl Fn(u64) -> u64) -> bool {
        steady_growth(&Vec::from_iter((0..samples).map(value)), 16).is_some()
    }

    #[test]
    fn steady_growth_is_detected_below_noise() {
        assert!(grows(500, |sample| sample / 8 + sample % 7 * 4));
    }

    #[test]
    fn spikes_and_cache_warm_up_are_not_growth() {
        assert!(!grows(500, |sample| sample % 90));
        assert!(!grows(500, |sample| sample.min(90)));
        assert!(!grows(500, |sample| sample / 100));
        assert!(!grows(100, |sample| sample));
    }
}
