//! A restart fails no request.

use raft::ProposeError;
use tokio::task::JoinSet;

use super::*;

#[tokio::test(start_paused = true)]
async fn stop_and_leave_let_the_servers_own_writes_finish() {
    for (server, is_leaving) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut machines = Machines::default();
        let servers = machines.three().await;
        machines.network.inject_faults(1, 1..=2, 0);
        let mut clients = JoinSet::new();
        for _ in 0..8 {
            let server = servers[server].clone();
            clients.spawn(async move {
                loop {
                    if let Err(error) = server.propose("ping").await {
                        return error;
                    }
                }
            });
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        if is_leaving {
            servers[server].leave().await.unwrap();
        } else {
            servers[server].stop().await.unwrap();
        }
        assert_eq!(clients.join_all().await, vec![ProposeError::Stopped; 8], "{server} {is_leaving}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_calls_at_once_both_succeed() {
    for (server, delay) in [0, 1].into_iter().flat_map(|it| (0..40).step_by(8).map(move |delay| (it, delay)))
    {
        let mut machines = Machines::default();
        let servers = machines.three().await;
        machines.network.inject_faults(1, 1..=5, 0);
        let server = &servers[server];
        let second = async {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            server.stop().await
        };
        assert_eq!(tokio::join!(server.stop(), second), (Ok(()), Ok(())), "after {delay} ms");
    }
    let mut machines = Machines::default();
    let [_n1, n2, _n3] = machines.three().await;
    assert_eq!(tokio::join!(n2.leave(), n2.leave()), (Ok(LeaveResponse::Left), Ok(LeaveResponse::Left)));
}

#[tokio::test(start_paused = true)]
async fn restart_ends_the_hold_of_a_leader_that_closed_its_port_first() {
    let (mut machines, ports) = Machines::with_ports();
    let [n1, _n2, n3] = machines.three().await;
    ports.set_closed("n1", true);
    n1.stop().await.unwrap();
    assert_eq!(n3.stop().await.unwrap_err().code(), Some("quorum-after"));

    ports.set_closed("n1", false);
    let _n1 = machines.start("n1").await;
    sleep_secs(15).await;
    n3.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stop_ends_a_waiting_join_instead_of_waiting_for_it() {
    let server = Machines::default().start("n1").await;
    let stop = async {
        sleep_secs(1).await;
        timeout(Duration::from_secs(1), server.stop()).await
    };
    assert_eq!(tokio::join!(server.join(["n2"], &[]), stop), (Err(CallError::Stopped.into()), Ok(Ok(()))));
}
