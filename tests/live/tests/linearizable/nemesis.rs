//! The nemesis (fault injector): `kill -9`, freezes (SIGSTOP) and damaged logs.

use std::sync::atomic::Ordering;

use live_tests::nemesis::{pick_victim, random_pause, sleep_past_lease};
use live_tests::{Cluster, wait_for};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::clients::Clients;
use crate::repair::damage_log;

/// Kills a server. Its generation (a restart counter) is raised first, which tells clients that its stale reads may go
/// backwards.
pub(crate) fn kill(cluster: &mut Cluster, clients: &Clients, server: usize) {
    clients.generations[server].fetch_add(1, Ordering::SeqCst);
    cluster.agents[server].kill();
}

/// Kills, freezes and damages servers until the run ends. Returns the number of faults, with all servers running.
pub(crate) fn inject_kills_and_freezes(
    cluster: &mut Cluster,
    clients: &Clients,
    random: &mut Xoshiro256PlusPlus,
) -> usize {
    let mut faults = 0;
    while clients.should_continue(faults) {
        faults += 1;
        let server = pick_victim(cluster, random);
        let name = cluster.agents[server].name.clone();
        match random.random_range(0..10) {
            _ if faults % 8 == 1 => {
                println!("kill -9 {name}, and damage its log");
                // The repair needs a quorum of the other servers.
                cluster.wait_until_stable();
                kill(cluster, clients, server);
                damage_log(&cluster.agents[server]);
                cluster.restart(server);
                cluster.wait_until_stable();
            }
            _ if faults % 8 == 3 => {
                println!("damage the log of {name}");
                let repairs = || cluster.agents[server].log().matches(" repaired: ").count();
                let before = repairs();
                damage_log(&cluster.agents[server]);
                wait_for("the repair", || (repairs() > before).then_some(()).ok_or(String::new()));
            }
            0..=3 => {
                println!("kill -9 {name}");
                kill(cluster, clients, server);
                random_pause(random, 1200);
                cluster.restart(server);
            }
            4..=8 => {
                println!("stop {name}");
                cluster.agents[server].signal("STOP");
                sleep_past_lease(random);
                let other = (server + 1) % cluster.agents.len();
                // Commits a write through `other` and queues reads on the frozen server, then resumes that server.
                clients.read_across_freeze(other, server, || cluster.agents[server].signal("CONT"));
            }
            _ => {
                // With one server frozen and another dead, there is no quorum until one returns.
                let other = (server + 1) % cluster.agents.len();
                println!("stop {name}, kill -9 {}", cluster.agents[other].name);
                cluster.agents[server].signal("STOP");
                kill(cluster, clients, other);
                random_pause(random, 1200);
                cluster.agents[server].signal("CONT");
                cluster.restart(other);
            }
        }
        random_pause(random, 800);
    }
    faults
}
