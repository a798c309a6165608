//! The gossip task, which owns the socket and the clock and drives the gossip core.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ring::rand::{SecureRandom, SystemRandom};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::identity::DATAGRAM_BYTES_MAX;
use super::places;
use super::seal::{Keyring, RANDOM_BYTES, Refused};
use super::swim::{GREET_INTERVAL, Gossip, Request};
use crate::partition::Partition;

const REFUSED: &str = "autopilot_gossip_refused";

/// Gossip rounds when leaving, so that one lost datagram does not turn a leave into a failure.
const LEAVE_ROUNDS: u32 = 3;

/// Minimum interval between warnings about rejected datagrams.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Driver {
    socket: UdpSocket,
    keyring: watch::Receiver<Keyring>,
    partition: Arc<Partition>,
    gossip: Gossip,
    /// When a rejected datagram was last logged.
    refused: Option<Instant>,
    /// Counters of rejected datagrams, by reason code.
    counters: Vec<(&'static str, metrics::Counter)>,
    /// The task that persists peer addresses.
    keeper: Option<JoinHandle<()>>,
}

impl Driver {
    pub(super) fn new(
        socket: UdpSocket,
        keyring: watch::Receiver<Keyring>,
        partition: Arc<Partition>,
        gossip: Gossip,
    ) -> Self {
        metrics::describe_counter!(REFUSED, "rejected gossip datagrams, by reason");
        let counters =
            Refused::ALL.map(|it| (it.code(), metrics::counter!(REFUSED, "reason" => it.code()))).into();
        Self { socket, keyring, partition, gossip, refused: None, counters, keeper: None }
    }

    /// Persists peer addresses to this file until the task exits.
    pub(super) fn keep_places(&mut self, file: PathBuf) {
        self.keeper = Some(tokio::spawn(places::keep(file, self.gossip.follow_places())));
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX + 1];
        let mut greet = tokio::time::interval(GREET_INTERVAL);
        greet.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.flush().await;
            let next_timer = self.gossip.next_timer();
            tokio::select! {
                received = self.socket.recv_from(&mut buffer) => match received {
                    Ok((_, from)) if self.partition.blocks_gossip(from) => {}
                    Ok((length, from)) => {
                        let opened = self.keyring.borrow().open(&buffer[..length]);
                        match opened {
                            Ok(datagram) => self.gossip.receive(&datagram, from),
                            Err(refused) => self.refuse(from, refused),
                        }
                    }
                    // Some systems report a peer's closed port here; the next datagram is unaffected.
                    Err(error) => {
                        tracing::debug!(%error, "gossip receive");
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                },
                () = sleep_until(next_timer) => self.gossip.run_timers(Instant::now()),
                _ = greet.tick() => self.gossip.greet(Instant::now()),
                request = requests.recv() => match request {
                    Some(Request::End { leave, done }) => {
                        if leave {
                            self.leave().await;
                        }
                        if let Some(keeper) = self.keeper.take() {
                            drop(self.gossip);
                            let _ = keeper.await;
                        }
                        let _ = done.send(());
                        return;
                    }
                    Some(request) => self.gossip.handle(Instant::now(), request),
                    // All handles were dropped.
                    None => return,
                },
            }
        }
    }

    /// Counts a rejected datagram and logs a rate-limited warning: a peer may have the wrong keys.
    fn refuse(&mut self, from: SocketAddr, refused: Refused) {
        self.counters
            .iter()
            .filter(|(code, _)| *code == refused.code())
            .for_each(|(_, counter)| counter.increment(1));
        if self.refused.is_none_or(|last| last.elapsed() >= REFUSED_PAUSE) {
            self.refused = Some(Instant::now());
            tracing::warn!(%from, "rejected a gossip datagram: {refused}; if a server of this cluster sent it, \
                 compare their gossip keys");
        }
    }

    async fn leave(&mut self) {
        self.gossip.say_leaving();
        self.flush().await;
        for round in 0..LEAVE_ROUNDS {
            if round > 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.gossip.tell_news();
            self.flush().await;
        }
        self.gossip.end();
        self.flush().await;
    }

    async fn flush(&mut self) {
        self.gossip.settle(Instant::now());
        while let Some((to, datagram)) = self.gossip.next_datagram() {
            if self.partition.blocks_gossip(to) {
                continue;
            }
            let mut random = [0; RANDOM_BYTES];
            if SystemRandom::new().fill(&mut random).is_err() {
                // Never observed. Reusing the salt would expose the plaintext of both datagrams.
                tracing::warn!(
                    "dropped an outgoing gossip datagram: the system's random number generator failed"
                );
                continue;
            }
            let sealed = self.keyring.borrow().seal(random, &datagram);
            if let Err(error) = self.socket.send_to(&sealed, to).await {
                tracing::debug!(%to, %error, "gossip send");
            }
        }
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}
