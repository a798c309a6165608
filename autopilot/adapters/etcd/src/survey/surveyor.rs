//! Finds the members and asks each of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use autopilot::{ClusterError, LogIndex, NodeStatus};
use serde_json::json;
use tokio::task::JoinSet;

use super::{Member, Survey};
use crate::error::{CallError, OptionsError};
use crate::gateway::{Access, Gateway};
use crate::options::Options;
use crate::wire::{Listed, Members, Number, Status};

/// A member is alive until it has been silent for so many timeouts: one late answer is no failure.
const TIMEOUTS_ALIVE: u32 = 6;

/// By URL.
type Answers = BTreeMap<String, Result<Status, String>>;

/// The members as one of them lists them.
struct List {
    source: Status,
    leader: Result<Gateway, String>,
    members: Vec<Listed>,
}

pub(crate) struct Surveyor {
    access: Arc<Access>,
    endpoints: Vec<String>,
    /// For the endpoints, and for what the members advertise.
    gateways: BTreeMap<String, Gateway>,
    /// The cluster that answered first. Whoever else comes to live at an address is a stranger.
    cluster: Option<Number>,
    last: Option<Arc<Survey>>,
}

impl Surveyor {
    pub(crate) fn new(options: Options) -> Result<Self, OptionsError> {
        let (endpoints, access) = (options.urls()?, Access::new(options)?);
        let mut surveyor = Self { access, endpoints, gateways: BTreeMap::new(), cluster: None, last: None };
        surveyor.learn(&[]);
        Ok(surveyor)
    }

    /// One look asks several times, and a member that hangs would delay each of them.
    pub(crate) fn recent(&self) -> Option<Arc<Survey>> {
        self.last.clone().filter(|last| last.at.elapsed() < self.access.options.timeout)
    }

    pub(crate) async fn survey(&mut self) -> Result<Arc<Survey>, ClusterError> {
        let mut answers = Answers::new();
        self.probe(&mut answers).await?;
        let mut list = self.list(&answers).await?;
        self.learn(&list.members);
        if self.gateways.keys().any(|url| !answers.contains_key(url)) {
            self.probe(&mut answers).await?;
            list = self.list(&answers).await?;
        }
        let mut members: Vec<Member> =
            list.members.iter().map(|listed| self.member(listed, &list, &answers)).collect();
        members.sort_by_key(|member| member.listed.id);
        let List { source, leader, .. } = list;
        if let Ok(leader) = &leader {
            ask_about_the_silent(leader, &mut members).await;
        }
        let index = LogIndex(source.raft_index.0);
        let mut survey = Survey { at: Instant::now(), source, leader, members, index };
        if let Some(last) = &self.last {
            let same = last.configuration() == survey.configuration();
            survey.index = if same { last.index } else { index.max(last.index.next()) };
        }
        Ok(Arc::clone(self.last.insert(Arc::new(survey))))
    }

    /// Keeps a client for each URL of these members, and for the endpoints.
    fn learn(&mut self, members: &[Listed]) {
        let advertised = members.iter().flat_map(|member| &member.client_urls);
        let advertised = advertised.filter_map(|url| self.access.options.url(url).ok());
        let urls: Vec<String> = advertised.chain(self.endpoints.iter().cloned()).collect();
        self.gateways.retain(|url, _| urls.contains(url));
        for url in urls {
            self.gateways.entry(url.clone()).or_insert_with(|| Gateway::new(url, &self.access));
        }
    }

    /// Asks at all URLs at once that were not asked yet.
    async fn probe(&mut self, answers: &mut Answers) -> Result<(), ClusterError> {
        let unasked = self.gateways.values().filter(|gateway| !answers.contains_key(&gateway.url)).cloned();
        let asking: JoinSet<_> = unasked
            .map(|gateway| async move {
                (gateway.ask::<Status>("maintenance/status", json!({})).await, gateway.url)
            })
            .collect();
        for (status, url) in asking.join_all().await {
            let status =
                status.map_err(|error| error.to_string()).and_then(|status| match status.header.cluster_id {
                    Number(0) => Err("the answer is not one of etcd".to_owned()),
                    id if self.cluster.is_some_and(|own| own != id) => {
                        Err("another cluster answers there".to_owned())
                    }
                    _ => Ok(status),
                });
            answers.insert(url.clone(), status.map_err(|why| format!("{url}: {why}")));
        }
        let mut clusters = answered(answers).map(|(url, status)| (url, status.header.cluster_id));
        let Some((first, cluster)) = clusters.next() else { return Ok(()) };
        if let Some((other, _)) = clusters.find(|(_, id)| *id != cluster) {
            return Err(ClusterError::Refused {
                reason: format!("{first} and {other} belong to different clusters"),
            });
        }
        self.cluster = Some(cluster);
        Ok(())
    }

    async fn list(&self, answers: &Answers) -> Result<List, ClusterError> {
        let known = answered(answers).filter_map(|(url, status)| Some((self.gateways.get(url)?, status)));
        let best = known.max_by_key(|(_, status)| (status.leads(), !status.is_learner, status.raft_term));
        let Some((gateway, source)) = best else {
            let whys: Vec<&str> =
                answers.values().filter_map(|answer| Some(answer.as_ref().err()?.as_str())).collect();
            return Err(ClusterError::Unavailable { reason: whys.join("; ") });
        };
        let failed =
            |error: CallError| ClusterError::Unavailable { reason: format!("{}: {error}", gateway.url) };
        // A member lists what it believes, also without a quorum. After a linearizable read that is up to date.
        let leader = match source.leads() {
            false => Err("no member that answers leads; there is no quorum, or an election".to_owned()),
            true => match gateway.get(crate::lock::KEY).await {
                Ok(_) => Ok(gateway.clone()),
                Err(error) if error.clone().of_change().may_have_changed() => {
                    Err(format!("no quorum confirms the leader: {error}"))
                }
                Err(error) => return Err(failed(error)),
            },
        };
        let Members { header, members } =
            gateway.ask("cluster/member/list", json!({})).await.map_err(failed)?;
        if header.member_id != source.header.member_id {
            let why = "several members answer there; name a member, not a load balancer";
            return Err(failed(CallError::Unsent(why.to_owned())));
        }
        Ok(List { source: source.clone(), leader, members })
    }

    /// An answer counts for the member that gave it, wherever it was asked.
    fn member(&self, listed: &Listed, list: &List, answers: &Answers) -> Member {
        let before =
            self.last.iter().flat_map(|last| &last.members).find(|member| member.listed.id == listed.id);
        let before = before.cloned().unwrap_or_default();
        let mut member = Member { listed: listed.clone(), follows: false, silence: None, ..before };
        let now = Instant::now();
        if let Some((_, status)) = answered(answers).find(|(_, status)| status.header.member_id == listed.id)
        {
            member.follows =
                status.leader == list.source.header.member_id && status.raft_term == list.source.raft_term;
            member.followed_at = member.follows.then_some(now).or(member.followed_at);
            (member.status, member.answered_at) = (status.clone(), Some(now));
        } else {
            member.silence = Some(self.why_silent(listed, answers));
        }
        let patience = self.access.options.timeout.saturating_mul(TIMEOUTS_ALIVE);
        let alive = member.answered_at.is_some_and(|at| now - at <= patience);
        member.liveness = if alive { NodeStatus::Alive } else { NodeStatus::Failed };
        member
    }

    fn why_silent(&self, listed: &Listed, answers: &Answers) -> String {
        let Some(url) = listed.client_urls.first() else { return "it has not started yet".to_owned() };
        match self.access.options.url(url).map(|url| answers.get(&url)) {
            Err(error) => error.to_string(),
            Ok(Some(Err(why))) => why.clone(),
            Ok(Some(Ok(_))) => format!("{url}: another member answers there"),
            Ok(None) => format!("{url} was not asked yet"),
        }
    }
}

fn answered(answers: &Answers) -> impl Iterator<Item = (&String, &Status)> {
    answers.iter().filter_map(|(url, answer)| Some((url, answer.as_ref().ok()?)))
}

/// A member that cannot be reached from here may be well.
async fn ask_about_the_silent(leader: &Gateway, members: &mut [Member]) {
    let failed = |member: &&mut Member| member.liveness == NodeStatus::Failed;
    let silent: Vec<&mut Member> = members.iter_mut().filter(failed).collect();
    if silent.is_empty() {
        return;
    }
    let (figures, now) = (leader.metrics().await, Instant::now());
    for member in silent {
        match &figures {
            Ok(figures) if !member.traffic.flows(figures, &member.id(), now) => continue,
            // Or its next restart would look like the end of a long silence.
            Ok(_) => member.followed_at = Some(now),
            Err(_) => {}
        }
        member.liveness = NodeStatus::Unknown;
    }
}
