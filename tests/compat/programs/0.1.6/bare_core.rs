//! Three servers on the bare core: without tokio, threads, sockets or files. This loop supplies the time,
//! network, disk and state machine; replace them with your own.

use std::collections::VecDeque;

use raft::core::{Effect, EntryKind, Input, Peer, Persisted, RaftCore, ReplyToken, RequestId};
use raft::{Config, Configuration, Server, Time};

fn main() {
    let mut now = Time::ZERO;
    let mut effects = Vec::new();
    let mut cores = ["0", "1", "2"].map(|id| {
        let disk = Persisted::default(); // the persisted state, initially empty
        let seed = id.parse().expect("a number");
        RaftCore::restore(Peer::new(id, id), &Config::default(), seed, now, disk, &mut effects)
            .expect("an empty disk is valid")
    });
    let members = cores.iter().map(|core| Server::voter(core.me().id.clone(), core.me().address.clone()));
    let configuration = Configuration::new(members.collect());
    let bootstrap = Input::Bootstrap { request: RequestId(0), configuration };
    let mut inputs = VecDeque::from([(0, bootstrap)]);
    let mut requests = Vec::new();
    let mut logs = [const { Vec::new() }; 3];
    let mut proposed = false;

    while logs.iter().any(Vec::is_empty) {
        let Some((node, input)) = inputs.pop_front() else {
            // Nothing happens until the next timer.
            now = cores.iter().map(RaftCore::next_wake).min().expect("three servers").max(now);
            inputs.extend((0..3).map(|node| (node, Input::Tick)));
            continue;
        };
        cores[node].step(now, input, &mut effects);
        if cores[node].is_ready() && !proposed {
            proposed = true;
            let commands = vec![("hello".into(), Default::default())];
            inputs.push_back((node, Input::Propose { request: RequestId(1), commands }));
        }
        for effect in effects.drain(..) {
            match effect {
                // Write it to the disk, and report it once it is synced.
                Effect::Persist(write) => inputs.push_back((node, Input::Persisted { through: write.id })),
                // A transport must deliver `regard` with the request.
                Effect::Send { to, sequence, request, regard } => {
                    let from = cores[node].me().clone();
                    let reply = ReplyToken(requests.len() as u64);
                    let to = to.id.as_str().parse().expect("a number");
                    requests.push((node, sequence));
                    inputs.push_back((to, Input::Request { from, request, reply, regard: Some(regard) }));
                }
                Effect::Respond { reply, response } => {
                    let (sender, sequence) = requests[reply.0 as usize];
                    let from = cores[node].me().id.clone();
                    inputs.push_back((sender, Input::Response { from, sequence, response }));
                }
                Effect::Commit { through } => {
                    let entries =
                        cores[node].entries(cores[node].applied_index().next(), through, usize::MAX);
                    logs[node]
                        .extend(entries.into_iter().filter(|e| e.kind == EntryKind::Command).map(|e| e.data));
                    inputs.push_back((node, Input::Applied { index: through }));
                }
                // The result of the bootstrap or the proposal.
                Effect::Resolve { outcome, .. } => println!("at {now}: {outcome:?}"),
                _ => {} // snapshots and observer events
            }
        }
    }
    println!("at {now}: {logs:?}");
}
