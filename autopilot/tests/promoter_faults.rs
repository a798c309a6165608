//! Every kind of promoter fault gives a finding, an error from `preview`, and a failure in the test fixtures.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use autopilot::core::UnresponsivePromoter;
use autopilot::promoter::PromoterMemory;
use autopilot::testing::Conformance;
use autopilot::{Changes, Config, Promoter, PromoterExt, PromoterInput, RequestError, StablePromoter};

use crate::support::fakes::{TERM, fakes};
use crate::support::promoters::Remembering;
use crate::support::rounds::{findings, stable};
use crate::support::wait_until;

fn editing(edit: fn(&PromoterInput<'_>, &mut Changes)) -> Arc<dyn Promoter> {
    Arc::new(StablePromoter.extend_with(edit))
}

fn contradicting() -> Arc<dyn Promoter> {
    editing(|_, changes| changes.demotions = changes.promotions.clone())
}

/// Each faulty promoter with a part of its message.
fn faulty() -> [(Arc<dyn Promoter>, &'static str); 4] {
    let oversized = Remembering(|_, memory| memory.set("all", "x".repeat(PromoterMemory::BYTES_MAX)));
    let restless = editing(|input, changes| {
        input.voters().skip(1).take(1).for_each(|it| changes.transfer_to(&it.id, "its turn"));
    });
    [
        (editing(|_, _| panic!("no cost")), "no cost"),
        (contradicting(), "both promotes and demotes"),
        (Arc::new(oversized), "its memory has"),
        (restless, "transfers leadership endlessly"),
    ]
}

fn failure(test: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(test)).expect_err("the test should fail");
    panic
        .downcast_ref::<&str>()
        .map_or_else(|| panic.downcast_ref::<String>().unwrap().clone(), ToString::to_string)
}

#[test]
fn fault_fails_the_fixtures_and_is_a_finding() {
    for (promoter, expected) in faulty() {
        let mut cluster = stable(3, 1);
        let message = failure(|| drop(cluster.settle(&promoter)));
        assert!(message.contains(expected), "{message}");
        let findings = findings(&cluster, &promoter);
        assert!(
            findings.iter().any(|it| it.code == "promoter-fault" && it.text.contains(expected)),
            "{findings:?}"
        );
        failure(|| Conformance::new().check(&promoter));
    }
}

#[test]
fn timeout_is_a_finding() {
    let silent = UnresponsivePromoter { name: "slow".into(), fault: "timed out".into() };
    let cluster = stable(3, 0).with(|inputs| inputs.unresponsive_promoter = Some(silent));
    assert_eq!(findings(&cluster, &StablePromoter)[0].code, "promoter-fault");
}

#[tokio::test(start_paused = true)]
async fn fault_fails_the_preview() {
    let autopilot = fakes(3, 1).2.start(TERM).await;
    for (promoter, expected) in faulty() {
        let result = autopilot.preview(Config::default(), Some(promoter)).await.map(drop);
        assert!(
            matches!(&result, Err(RequestError::Promoter { fault }) if fault.contains(expected)),
            "{expected}: {result:?}"
        );
    }
}

// In real time, because a blocked thread keeps a paused clock from advancing.
#[tokio::test]
async fn preview_of_a_hanging_promoter_leaves_the_current_one_running() {
    let autopilot = fakes(1, 0).2.start(TERM).await;
    let (_release, released) = std::sync::mpsc::channel::<()>();
    let released = parking_lot::Mutex::new(released);
    let hanging = Arc::new(StablePromoter.extend_with(move |_, _| _ = released.lock().recv()));
    // On a busy machine, the engine may time out before the promoter is called.
    wait_until("the preview blames the promoter", async || {
        let preview = autopilot.preview(Config::default(), Some(hanging.clone())).await;
        matches!(preview, Err(RequestError::Promoter { .. }))
    })
    .await;
    wait_until("the current promoter responds", async || {
        autopilot.preview(Config::default(), None).await.is_ok()
    })
    .await;
}
