//! Logs that are too long to be dropped in one step.

use super::*;

#[test]
fn a_long_log_is_dropped_with_pauses_unless_it_fills_up() {
    for (log_bytes_max, pauses) in [(usize::MAX, true), (1000, false)] {
        let mut net = Net::new(&["a"], &[]);
        net.pass(100);
        let commands = vec![Default::default(); 10_000];
        net.request("a", |request| Input::Propose { request, commands });
        let core = net.cores.values_mut().next().expect("one server");
        (core.config.trailing_logs, core.config.log_bytes_max) = (0, log_bytes_max);
        let (now, last) = (core.now, core.last());
        let (configuration, configuration_index) = (core.configuration().clone(), core.configuration_index());
        let meta = SnapshotMeta { last, configuration, configuration_index, size: 0 };
        for input in [Input::SnapshotTaken { meta }, Input::Tick, Input::Tick] {
            core.step(now, input, &mut Vec::new());
        }
        assert_eq!(core.log.base() < last, pauses);
        for _ in 0..5 {
            core.step(core.next_wake(), Input::Tick, &mut Vec::new());
        }
        assert_eq!(core.log.base(), last);
    }
}
