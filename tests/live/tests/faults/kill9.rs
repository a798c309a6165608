//! Acknowledged writes survive `kill -9`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use live_tests::http::{get, put};
use live_tests::seed;
use live_tests::{Cluster, wait_for};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

const KILLS: usize = 20;
const WRITERS: u64 = 3;

/// Writes unique keys through random servers until `stop` is set, and returns the acknowledged ones. `newest` receives
/// the latest acknowledged key and value.
fn write(
    seed: u64,
    servers: &[String],
    stop: &AtomicBool,
    newest: &Mutex<Option<(String, String)>>,
) -> BTreeMap<String, String> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut acknowledged = BTreeMap::new();
    let mut number = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let key = format!("w/{seed}/{number}");
        let value = random.random::<u64>().to_string();
        let server = &servers[random.random_range(0..servers.len())];
        let response = put(&format!("http://{server}/v1/kv/{key}"), value.as_bytes());
        if response.is_ok_and(|response| response.status == 200 && response.body.trim() == "true") {
            *newest.lock().expect("a writer panicked") = Some((key.clone(), value.clone()));
            acknowledged.insert(key, value);
        }
        std::thread::sleep(Duration::from_millis(random.random_range(5..40)));
    }
    acknowledged
}

/// Kills servers at random moments. Each one restarts and catches up before the next is killed.
fn kill_and_restart(
    cluster: &mut Cluster,
    random: &mut Xoshiro256PlusPlus,
    newest: &Mutex<Option<(String, String)>>,
) {
    for kill in 1..=KILLS {
        std::thread::sleep(Duration::from_millis(random.random_range(0..600)));
        let victim = random.random_range(0..cluster.agents.len());
        cluster.agents[victim].kill();
        std::thread::sleep(Duration::from_millis(random.random_range(0..700)));
        cluster.restart(victim);
        wait_for("the restarted server to catch up", || {
            let Some((key, value)) = newest.lock().expect("a writer panicked").clone() else { return Ok(()) };
            let found = cluster.read_local(victim, &key)?;
            if found == value { Ok(()) } else { Err(format!("{key} is {found}")) }
        });
        println!("kill {kill} of {KILLS}: {} is back", cluster.agents[victim].name);
    }
}

#[test]
fn acknowledged_writes_survive_twenty_kills() {
    let seed = seed();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = Cluster::start(3);
    let servers: Vec<String> = cluster.agents.iter().map(|agent| agent.http.clone()).collect();
    let stop = AtomicBool::new(false);
    let newest = Mutex::new(None);
    let mut acknowledged = BTreeMap::new();
    let next_seed = AtomicU64::new(seed.wrapping_mul(WRITERS));
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|_| {
                scope.spawn(|| write(next_seed.fetch_add(1, Ordering::Relaxed), &servers, &stop, &newest))
            })
            .collect();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            kill_and_restart(&mut cluster, &mut random, &newest);
        }));
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            acknowledged.extend(writer.join().expect("a writer panicked"));
        }
        if let Err(panic) = outcome {
            std::panic::resume_unwind(panic);
        }
    });
    println!("{} writes were acknowledged", acknowledged.len());
    assert!(acknowledged.len() > KILLS, "too few writes for a cluster that mostly has a quorum");
    cluster.wait_until_stable();
    for server in &servers {
        for (key, value) in &acknowledged {
            let found = wait_for("an acknowledged key", || {
                get(&format!("http://{server}/v1/kv/{key}?raw&stale"))?.ok()
            });
            assert_eq!(&found, value, "{key} at {server}");
        }
    }
}
