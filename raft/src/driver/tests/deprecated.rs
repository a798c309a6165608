//! The former names of methods still work.
#![allow(deprecated, reason = "they are the subject")]

use super::*;
use crate::core::ExpectedPeer;
use crate::transport::ByteStream;

#[tokio::test(start_paused = true)]
async fn former_names_give_the_same_answers() {
    let core = actor().core;
    for (cluster, expected) in [(CLUSTER.0, true), (7, false)] {
        let (from, to) = (peer("b"), Some(ExpectedPeer::in_cluster(cluster)));
        assert_eq!(
            [core.listens_to(to), core.hears(&from.id, to), core.hears_peer(&from, to)],
            [expected; 3]
        );
    }
    assert!(core.takes_back(EntryId::new(3, 10)) && !core.takes_back(BASE));
    assert!(actor_after(&[ROLLED_BACK]).core.is_leaving() && !core.is_leaving());
    let mut leader = actor_after(&[|it| campaign(it, true)]);
    leader.step(Input::Transfer { request: RequestId(1), to: Some("b".into()) });
    assert!(leader.core.is_handing_over() && !core.is_handing_over());
    assert!(meta(BASE).is_sound_in(Term(2)) && !meta(BASE).is_sound_in(Term(1)));
    let stream = ByteStream::new(tokio::io::empty()).with_proven_ids(vec!["a".into()]);
    assert_eq!(stream.proven_ids(), Some(&["a".into()][..]));
}

#[test]
#[should_panic = "the latency range must not be empty"]
fn former_name_of_fault_injection_checks_the_latency() {
    MemoryNetwork::new().weather(1, std::ops::RangeInclusive::new(2, 1), 0);
}
