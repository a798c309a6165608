//! The gossip task, which owns the socket and the clock and drives the gossip core.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::encryption::{Keyring, Rejection, SALT_BYTES};
use super::identity::DATAGRAM_BYTES_MAX;
use super::peer_file;
use super::swim::{ANNOUNCE_INTERVAL, Gossip, Request};
use crate::network::partition::Partition;
use crate::system::ticks;

const REJECTED_METRIC: &str = "autopilot_gossip_refused";

/// Gossip rounds when leaving, so that one lost datagram does not turn a leave into a failure.
const LEAVE_ROUNDS: u32 = 3;

/// Minimum interval between warnings about rejected datagrams.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Driver {
    socket: UdpSocket,
    keyring: watch::Receiver<Keyring>,
    partition: Arc<Partition>,
    gossip: Gossip,
    last_rejection_log: Option<Instant>,
    /// Counters of rejected datagrams, by reason code.
    counters: Vec<(&'static str, metrics::Counter)>,
    persist_task: Option<JoinHandle<()>>,
}

impl Driver {
    pub(super) fn new(
        socket: UdpSocket,
        keyring: watch::Receiver<Keyring>,
        partition: Arc<Partition>,
        gossip: Gossip,
    ) -> Self {
        metrics::describe_counter!(REJECTED_METRIC, "rejected gossip datagrams, by reason");
        let counters = Rejection::ALL
            .map(|it| (it.code(), metrics::counter!(REJECTED_METRIC, "reason" => it.code())))
            .into();
        Self { socket, keyring, partition, gossip, last_rejection_log: None, counters, persist_task: None }
    }

    /// Persists peer addresses to this file until the task exits.
    pub(super) fn persist_peers(&mut self, file: PathBuf) {
        self.persist_task = Some(tokio::spawn(peer_file::persist(file, self.gossip.watch_peers()).boxed()));
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX + 1];
        let mut announce_timer = ticks::every(ANNOUNCE_INTERVAL);
        loop {
            self.flush().await;
            let next_timer = self.gossip.next_timer();
            tokio::select! {
                received = self.socket.recv_from(&mut buffer) => match received {
                    Ok((_, from)) if self.partition.blocks_gossip(from) => {}
                    Ok((length, from)) => {
                        let decrypted = self.keyring.borrow().decrypt(&buffer[..length]);
                        match decrypted {
                            Ok(datagram) => self.gossip.receive(&datagram, from),
                            Err(rejection) => self.reject(from, rejection),
                        }
                    }
                    // Some systems report a peer's closed port here; the next datagram is unaffected.
                    Err(error) => {
                        tracing::debug!(%error, "gossip receive");
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                },
                () = sleep_until(next_timer) => self.gossip.run_timers(Instant::now()),
                _ = announce_timer.tick() => self.gossip.send_announcements(Instant::now()),
                request = requests.recv() => match request {
                    Some(Request::Stop { leave, done }) => {
                        if leave {
                            self.leave().await;
                        }
                        if let Some(persist_task) = self.persist_task.take() {
                            drop(self.gossip);
                            let _ = persist_task.await;
                        }
                        // The caller may bind the port again at once.
                        drop(self.socket);
                        let _ = done.send(());
                        return;
                    }
                    Some(request) => self.gossip.handle(request),
                    // All handles were dropped.
                    None => return,
                },
            }
        }
    }

    /// Counts a rejected datagram and logs a rate-limited warning: a peer may have the wrong keys.
    fn reject(&mut self, from: SocketAddr, rejection: Rejection) {
        self.counters
            .iter()
            .filter(|(code, _)| *code == rejection.code())
            .for_each(|(_, counter)| counter.increment(1));
        if self.last_rejection_log.is_none_or(|last| last.elapsed() >= REJECTION_LOG_INTERVAL) {
            self.last_rejection_log = Some(Instant::now());
            tracing::warn!(%from, "rejected a gossip datagram: {rejection}; if a server of this cluster sent it, \
                 compare their cluster keys or gossip keys");
        }
    }

    async fn leave(&mut self) {
        self.gossip.announce_leave();
        self.flush().await;
        for round in 0..LEAVE_ROUNDS {
            if round > 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.gossip.gossip_updates();
            self.flush().await;
        }
        // Declares this server down to its peers.
        self.gossip.end();
        self.flush().await;
    }

    async fn flush(&mut self) {
        self.gossip.finish_step(Instant::now());
        while let Some((to, datagram)) = self.gossip.next_datagram() {
            if self.partition.blocks_gossip(to) {
                continue;
            }
            let mut salt = [0; SALT_BYTES];
            if SystemRandom::new().fill(&mut salt).is_err() {
                // Never observed. Reusing the salt would expose the plaintext of both datagrams.
                tracing::warn!(
                    "dropped an outgoing gossip datagram: the system's random number generator failed"
                );
                continue;
            }
            let encrypted = self.keyring.borrow().encrypt(salt, &datagram);
            if let Err(error) = self.socket.send_to(&encrypted, to).await {
                tracing::debug!(%to, %error, "gossip send");
            }
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
