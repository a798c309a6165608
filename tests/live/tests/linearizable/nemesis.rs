//! `kill -9`, SIGSTOP and damaged logs.

use std::sync::atomic::Ordering;

use live_tests::nemesis::{outlast_the_lease, pause_for, victim};
use live_tests::{Cluster, wait};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::clients::Clients;
use crate::repair::damage_log;

pub(crate) fn kill(cluster: &mut Cluster, clients: &Clients, which: usize) {
    clients.lives[which].fetch_add(1, Ordering::SeqCst);
    cluster.agents[which].kill();
}

/// Kills, stops and damages servers until the clients' time is over; all of them run at the end.
pub(crate) fn kills_and_pauses(
    cluster: &mut Cluster,
    clients: &Clients,
    random: &mut Xoshiro256PlusPlus,
) -> usize {
    let mut faults = 0;
    while clients.goes_on(faults) {
        faults += 1;
        let which = victim(cluster, random);
        let name = cluster.agents[which].name.clone();
        match random.random_range(0..10) {
            _ if faults % 8 == 1 => {
                println!("kill -9 {name}, and damage its log");
                // It is repaired only from a quorum of the others.
                cluster.settle();
                kill(cluster, clients, which);
                damage_log(&cluster.agents[which]);
                cluster.restart(which);
                cluster.settle();
            }
            _ if faults % 8 == 3 => {
                println!("damage the log of {name}");
                let repairs = || cluster.agents[which].log().matches(" repaired: ").count();
                let before = repairs();
                damage_log(&cluster.agents[which]);
                wait("the repair", || (repairs() > before).then_some(()).ok_or(String::new()));
            }
            0..=3 => {
                println!("kill -9 {name}");
                kill(cluster, clients, which);
                pause_for(random, 1200);
                cluster.restart(which);
            }
            4..=8 => {
                println!("stop {name}");
                cluster.agents[which].signal("STOP");
                outlast_the_lease(random);
                let other = (which + 1) % cluster.agents.len();
                clients.ask_who_wakes(other, which, || cluster.agents[which].signal("CONT"));
            }
            _ => {
                // One sleeps while another dies: nobody can decide anything until one is back.
                let other = (which + 1) % cluster.agents.len();
                println!("stop {name}, kill -9 {}", cluster.agents[other].name);
                cluster.agents[which].signal("STOP");
                kill(cluster, clients, other);
                pause_for(random, 1200);
                cluster.agents[which].signal("CONT");
                cluster.restart(other);
            }
        }
        pause_for(random, 800);
    }
    faults
}
