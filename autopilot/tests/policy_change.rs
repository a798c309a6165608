//! An application that replaces its promoter between two rounds.

use std::sync::Arc;

use async_trait::async_trait;
use autopilot::core::Replay;
use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Changes, Config, KnownServer, Promoter,
    PromoterInput, StablePromoter,
};
use parking_lot::Mutex;

use crate::support::fakes::{TERM, autopilot_for, reference_fakes};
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

async fn start(policy: Option<Allowlist>) -> (FakeCluster, Application, Autopilot) {
    let (cluster, inner, _) = reference_fakes(1, 2);
    let application = Application { inner, policy: Arc::new(Mutex::new(policy)) };
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    (cluster, application, autopilot)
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
    let (cluster, application, autopilot) = start(Some(Allowlist("n1 n2"))).await;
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
    let (cluster, application, autopilot) = start(None).await;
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
