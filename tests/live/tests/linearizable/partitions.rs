//! Network partitions, mostly one-way. Clients can always reach every server, including an isolated leader.

use std::time::Duration;

use live_tests::Cluster;
use live_tests::nemesis::{pick_victim, random_pause};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::clients::Clients;
use super::namespaces::Namespaces;
use super::nemesis::kill;

/// Partitions servers, and sometimes also kills or freezes one, until the run ends. Returns the number of faults.
pub(crate) fn inject_partitions(
    cluster: &mut Cluster,
    namespaces: &Namespaces,
    clients: &Clients,
    random: &mut Xoshiro256PlusPlus,
) -> usize {
    let mut faults = 0;
    while clients.should_continue(faults) {
        faults += 1;
        let server = pick_victim(cluster, random);
        let others: Vec<usize> = (0..cluster.agents.len()).filter(|other| *other != server).collect();
        let name = cluster.agents[server].name.clone();
        match random.random_range(0..5) {
            0 => {
                println!("drop traffic from {name}");
                others.iter().for_each(|other| namespaces.block(server, *other));
            }
            1 => {
                println!("drop traffic to {name}");
                others.iter().for_each(|other| namespaces.block(*other, server));
            }
            2 => {
                println!("isolate {name}");
                for other in &others {
                    namespaces.block(server, *other);
                    namespaces.block(*other, server);
                }
                // If it is the leader, its lease is about to expire.
                let duration = Duration::from_millis(random.random_range(500..2000));
                clients.write_and_read(others[0], server, duration);
            }
            _ => {
                let other = others[random.random_range(0..others.len())];
                println!("drop traffic from {name} to {}", cluster.agents[other].name);
                namespaces.block(server, other);
            }
        }
        random_pause(random, 3000);
        match random.random_range(0..4) {
            0 => {
                println!("stop {name}");
                cluster.agents[server].signal("STOP");
                random_pause(random, 1500);
                namespaces.heal();
                cluster.agents[server].signal("CONT");
            }
            1 => {
                println!("kill -9 {name}");
                kill(cluster, clients, server);
                namespaces.heal();
                cluster.restart(server);
            }
            _ => namespaces.heal(),
        }
        random_pause(random, 1000);
    }
    faults
}
