//! An application that replaces its promoter between two rounds.

use std::sync::Arc;

use async_trait::async_trait;
use autopilot::core::Replay;
use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Changes, Config, KnownServer, Promoter,
    PromoterInput, Server, StablePromoter, Term,
};
use parking_lot::Mutex;

use crate::support::fakes::fake_application;
use crate::support::sleep_secs;

/// Promotes the servers whose ids are listed.
#[derive(Clone)]
struct Allowlist(&'static str);

impl Promoter for Allowlist {
    fn name(&self) -> &str {
        "group"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = StablePromoter.changes(input);
        changes.promotions.retain(|change| self.0.contains(change.server.as_str()));
        changes
    }

    fn settings(&self) -> Option<String> {
        Some(self.0.to_owned())
    }
}

#[derive(Clone)]
struct Application {
    inner: FakeApplication,
    /// With `None`, `promoter` never returns.
    policy: Arc<Mutex<Option<Allowlist>>>,
}

impl Application {
    fn new(policy: Option<Allowlist>) -> Self {
        let inner = fake_application(&["n1", "n2", "n3"]);
        inner.set_config(Some(Config::reference()));
        Self { inner, policy: Arc::new(Mutex::new(policy)) }
    }

    async fn start_leader(&self) -> (FakeCluster, Autopilot) {
        let [n1, n2, n3] = ["n1", "n2", "n3"].map(|id| (id, format!("{id}.test:8300")));
        let members =
            vec![Server::voter(n1.0, n1.1), Server::nonvoter(n2.0, n2.1), Server::nonvoter(n3.0, n3.1)];
        let cluster = FakeCluster::new(members);
        let builder = Autopilot::builder(cluster.clone(), self.clone()).clock(runtime_clock());
        (cluster, builder.start(Term(1)).await)
    }
}

#[async_trait]
impl ApplicationIntegration for Application {
    async fn config(&self) -> Option<Config> {
        self.inner.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.inner.known_servers().await
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        let policy = self.policy.lock().clone();
        match policy {
            Some(policy) => Some(Arc::new(policy)),
            None => std::future::pending().await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn next_round_uses_the_current_policy() {
    let application = Application::new(Some(Allowlist("n1 n2")));
    let (cluster, autopilot) = application.start_leader().await;
    sleep_secs(60).await;
    assert_eq!(cluster.voters(), ["n1".into(), "n2".into()]);
    *application.policy.lock() = Some(Allowlist("n1 n2 n3"));
    let steps = autopilot.plan().await.unwrap().steps;
    assert_eq!(steps.first().map(|step| step.planned.step.id().clone()), Some("n3".into()));
    sleep_secs(60).await;
    assert_eq!(cluster.voters().len(), 3);

    let rounds = autopilot.recorded_rounds().await.unwrap();
    let mut replay = Replay::default();
    let promoter_for = |settings: Option<&str>| match settings {
        Some("n1 n2") => Allowlist("n1 n2"),
        other => Allowlist(if other == Some("n1 n2 n3") { "n1 n2 n3" } else { "" }),
    };
    for round in &rounds {
        let promoter = promoter_for(round.settings.as_deref());
        assert!(!replay.decide(&round.record, Config::clone, &promoter).differs(), "{round:?}");
    }
    let others = autopilot::core::replay(
        rounds.iter().map(|round| &*round.record),
        Config::clone,
        &Allowlist("n1 n2"),
    );
    assert_eq!(
        others.iter().filter(|round| round.differs()).count(),
        1,
        "the old policy would not promote n3"
    );
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_promotion_until_application_provides_policy() {
    let application = Application::new(None);
    let (cluster, autopilot) = application.start_leader().await;
    sleep_secs(60).await;
    assert_eq!(cluster.voters(), ["n1".into()]);
    *application.policy.lock() = Some(Allowlist("n1 n2 n3"));
    sleep_secs(60).await;
    assert_eq!(cluster.voters().len(), 3);
    *application.policy.lock() = None;
    sleep_secs(60).await;
    assert_eq!(&*autopilot.state().promoter, "group", "the last policy should stay in force");
    autopilot.stop().await;
}
