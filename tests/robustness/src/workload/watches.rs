//! Checks that a blocking query neither misses the last change of its key, nor outlasts its server's quorum.

use live_tests::http::Response;
use parking_lot::Mutex;

use super::shared::Workload;
use crate::journal::Seconds;
use crate::plan::Program;

/// Twice the time after which a watch fails on a server that is not current.
const LIMIT: Seconds = 20.0;

/// A query that waits, with the result that its client has.
#[derive(Clone, Default, PartialEq)]
struct Waiting {
    since: Seconds,
    body: String,
}

/// Watches a key or its prefix through one server. The key changes again only once the watcher is current, so that no
/// later change hides a missed one.
pub(super) fn run(workload: &Workload, server: usize) {
    if workload.shape.program != Program::Agent {
        return;
    }
    let prefix = format!("kv/observed/n{}/", server + 1);
    let key = format!("{prefix}key");
    let query = if rand::random() { format!("{key}?raw") } else { format!("{prefix}?recurse") };
    let waiting = Mutex::default();
    std::thread::scope(|scope| {
        scope.spawn(|| watch(workload, server, &query, &waiting));
        for value in 0..u64::MAX {
            wait_until_current(workload, server, &query, &waiting);
            workload.think();
            let through = rand::random_range(0..workload.shape.servers());
            let (method, body) =
                if value % 4 == 3 { ("DELETE", String::new()) } else { ("PUT", value.to_string()) };
            let _ = workload.impatient.request(method, &workload.url(through, &key), body.as_bytes());
            workload.think();
        }
    });
}

fn watch(workload: &Workload, server: usize, query: &str, waiting: &Mutex<Option<Waiting>>) {
    let mut known = 0;
    loop {
        let url = workload.url(server, &format!("{query}&index={known}&wait=80s"));
        if let Ok(Response { status: 200 | 404, index, body, .. }) =
            workload.listing.request("GET", &url, b"")
        {
            *waiting.lock() = Some(Waiting { since: workload.journal.now(), body });
            known = index;
        } else {
            *waiting.lock() = None;
            known = 0;
            workload.think();
        }
    }
}

fn wait_until_current(workload: &Workload, server: usize, query: &str, waiting: &Mutex<Option<Waiting>>) {
    let journal = &workload.journal;
    let mut doubted_since = journal.now();
    loop {
        let before = waiting.lock().clone();
        // The first is forwarded and the second is not. A fault may stop either alone.
        for mode in ["", "&consistent"] {
            let asked = journal.now();
            let response = workload.request(server, "GET", &format!("{query}{mode}"), "");
            let (Ok(response), Some(Waiting { since, body })) = (response, &before) else {
                // A server that does not respond cannot end a watch either.
                doubted_since = journal.now();
                continue;
            };
            if matches!(response.status, 200 | 404) && response.body == *body {
                return journal.count("checked/watch");
            }
            if asked > since.max(doubted_since) + LIMIT && *waiting.lock() == before {
                let message = format!(
                    "a watch on {query} has waited since {since:.1} s with {body:?}, but a read returns {:?}",
                    response.body
                );
                journal.violation("history/watch-missed-change", message);
            }
        }
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}
