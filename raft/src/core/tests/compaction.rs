//! Log compaction, and the entries that it retains for lagging followers.

use super::*;

#[test]
fn incremental_compaction_pauses_unless_log_is_full() {
    for (log_bytes_max, pauses) in [(usize::MAX, true), (1000, false)] {
        let mut cluster = Cluster::new(&["a"], &[]);
        cluster.advance(100);
        let commands = vec![Default::default(); 10_000];
        cluster.request("a", |request| Input::Propose { request, commands });
        let core = cluster.cores.values_mut().next().expect("one server");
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
