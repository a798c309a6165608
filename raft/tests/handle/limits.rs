//! The limits on commands, queues and the log cache.

use std::time::Duration;

use bytes::Bytes;
use raft::testing::DiscardSnapshots;
use raft::{Config, EntryError, Executor, LogIndex, Operation, ProposeError, Raft, ReadError};
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, Counter, RaftExt as _, Stores, memory_builder, start_single, with_timeout};

const MOMENT: Duration = Duration::from_millis(30);

fn bytes(count: usize) -> Bytes {
    vec![0; count].into()
}

async fn single(config: Config) -> Raft {
    start_single(memory_builder("a", Counter::default()).config(config).snapshots(DiscardSnapshots)).await
}

#[tokio::test(start_paused = true)]
async fn concurrent_proposals_are_admitted_together_up_to_the_size_of_an_append() {
    let raft = single(Config { append_bytes_max: 10, uncommitted_bytes_max: 1, ..Config::default() }).await;
    for (size, expected) in [(4, None), (5, Some(ProposeError::Overloaded))] {
        let (first, second) = tokio::join!(raft.propose(bytes(size)), raft.propose_with(bytes(3), bytes(3)));
        assert_eq!((first.err(), second.err()), (None, expected));
    }
}

#[tokio::test(start_paused = true)]
async fn largest_command_is_accepted_and_a_full_queue_refuses() {
    let raft = single(Config { command_bytes_max: 4, proposal_queue: 1, ..Config::default() }).await;
    assert!(raft.propose_all([bytes(4)]).await[0].is_ok());
    let (first, barrier, read) =
        tokio::join!(raft.propose(bytes(4)), raft.barrier(), raft.linearizable_read());
    assert_eq!(
        (first.err(), barrier, read),
        (None, Err(ProposeError::Overloaded), Err(ReadError::Overloaded))
    );
}

#[tokio::test(start_paused = true)]
async fn batch_takes_an_eighth_of_the_uncommitted_bytes_at_a_time() {
    let config = Config { append_bytes_max: 1, uncommitted_bytes_max: 800, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b"], config).await;
    let raft = &cluster["a"].raft;
    cluster.stop("b").await;
    let results = raft.propose_all(vec![bytes(50); 3]).await;
    std::assert_matches!(
        results[..],
        [
            Err(ProposeError::OutcomeUnknown { .. }),
            Err(ProposeError::OutcomeUnknown { .. }),
            Err(ProposeError::Skipped)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn batch_waits_thirty_seconds_for_space_in_the_log() {
    let raft = single(Config {
        log_bytes_max: 1000,
        snapshot_threshold_bytes: 500,
        command_bytes_max: 1000,
        ..Config::default()
    })
    .await;
    raft.propose(bytes(1000)).await.unwrap();
    for (size, error, seconds) in
        [(1001, ProposeError::TooLarge { size: 1001, limit: 1000 }, 0), (1, ProposeError::Overloaded, 30)]
    {
        let start = Instant::now();
        assert_eq!(with_timeout("the batch", raft.propose_all([bytes(size)])).await, [Err(error)]);
        assert_eq!(start.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_holds_back_a_limited_amount_of_proposals() {
    for (proposal_queue, uncommitted_bytes_max) in [(2, 1000), (1000, 10)] {
        let config = Config { proposal_queue, uncommitted_bytes_max, ..Config::default() };
        let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
        let raft = &cluster["a"].raft;
        cluster.stop("b").await;
        raft.barrier().await.unwrap();
        raft.spawn(async |raft| raft.transfer_leadership(Some("b".into())).await);
        sleep(MOMENT).await;
        let proposals =
            [(); 2].map(|()| raft.spawn(async |raft| raft.propose_with(bytes(4), bytes(1)).await));
        sleep(MOMENT).await;
        assert_eq!(raft.barrier().await, Err(ProposeError::Overloaded));
        let batch = raft.spawn(async |raft| raft.propose_all(["x"]).await.remove(0));
        sleep(MOMENT).await;
        raft.shutdown().await;
        for call in proposals.into_iter().chain([batch]) {
            assert_eq!(call.await.unwrap(), Err(ProposeError::Stopped));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cache_is_at_most_one_and_a_half_snapshot_thresholds() {
    let config = Config { snapshot_threshold_bytes: 1000, ..Config::default() };
    let raft = start_single(
        Stores::on_disk().builder("a", Counter::default()).config(config).snapshots(DiscardSnapshots),
    )
    .await;
    // Each entry takes 100 bytes.
    raft.propose_all(vec![bytes(52); 30]).await;
    for (limit, expected) in [(9999, 1500), (700, 700)] {
        raft.set_log_cache_bytes(limit).await;
        sleep(MOMENT).await;
        let cached = raft.current_metrics().log_bytes;
        assert!((expected * 3 / 4..=expected).contains(&cached), "{cached}");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_of_the_log_that_wait_for_the_disk_are_limited() {
    let hung_reads = Executor::tasks(|it| if it == Operation::Read { Duration::MAX } else { Duration::ZERO });
    let builder = Stores::on_disk().builder("a", Counter::default());
    let raft = start_single(builder.executor(hung_reads).log_cache_bytes(0)).await;
    let calls: Vec<_> = (0..1024).map(|_| raft.spawn(async |raft| raft.entry(LogIndex(1)).await)).collect();
    sleep(MOMENT).await;
    assert_eq!(with_timeout("the refusal", raft.entry(LogIndex(1))).await, Err(EntryError::Overloaded));
    assert!(calls.iter().all(|call| !call.is_finished()));
}
