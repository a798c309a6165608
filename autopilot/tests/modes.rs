//! A mode follows from other settings, unless it is chosen. Time is paused.

use std::time::Duration;

use autopilot::config::{HealthRules, VoterFloor};
use autopilot::{Config, StablePromoter};

use crate::support::fakes::{TERM, fakes, kill, reference_fakes};
use crate::support::sleep_secs;

#[tokio::test(start_paused = true)]
async fn implied_modes_are_shown_and_can_be_overridden() {
    let implied = reference_fakes(3, 0).2.reconcile_interval(Duration::from_secs(10));
    let chosen = implied
        .clone()
        .health_rules(HealthRules::Full)
        .voter_floor(VoterFloor::StableSize)
        .transfer_limit(true)
        .fast_repair(true);
    let defaults = (HealthRules::Full, VoterFloor::StableSize, true, true);
    for (builder, expected) in [
        (fakes(3, 0).2, defaults),
        (implied, (HealthRules::Hashicorp, VoterFloor::MinQuorum, false, true)),
        (chosen, defaults),
    ] {
        let it = builder.start(TERM).await.modes().unwrap();
        assert_eq!((it.health_rules, it.voter_floor, it.transfer_limit, it.fast_repair), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn chosen_floor_holds_beside_a_low_min_quorum_and_in_a_replay() {
    for (floor, voters) in [(None, 2), (Some(VoterFloor::StableSize), 3)] {
        let (cluster, application, builder) = fakes(3, 0);
        application.set_config(Some(Config { min_quorum: 1, ..Config::default() }));
        let autopilot = floor.into_iter().fold(builder, autopilot::Builder::voter_floor).start(TERM).await;
        kill(&cluster, &application, "n3");
        sleep_secs(90).await;
        assert_eq!(cluster.voters().len(), voters);
        let rounds = autopilot::core::replay(
            autopilot.recorded_rounds().await.unwrap(),
            Config::clone,
            &StablePromoter,
        );
        assert!(rounds.iter().all(|round| round.then == round.replayed));
    }
}
