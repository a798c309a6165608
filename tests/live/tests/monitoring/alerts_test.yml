# Unit tests for docs/alerts.yml: promtool test rules tests/live/tests/monitoring/alerts_test.yml
# Samples are one minute apart. "1x9" is ten samples of 1, "_" is no sample, and "stale" ends a series.
rule_files: [../../../../docs/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster with old counts raises nothing
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'consul_server_isLeader{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'consul_autopilot_healthy{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'consul_autopilot_failure_tolerance{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'consul_raft_commitTime{job="autopilot",instance="n1",quantile="0.99"}', values: 20x40 }
      - { series: 'autopilot_short_of_room{job="autopilot",instance="n1"}', values: 0x40 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n1"}', values: 9x40 }
      - { series: 'autopilot_events{job="autopilot",instance="n1",kind="failed",reason="timeout"}', values: 9x40 }
      - { series: 'autopilot_gossip_refused{job="autopilot",instance="n1",reason="key"}', values: 9x40 }
      - { series: 'consul_agent_tls_cert_expiry{job="autopilot",instance="n1"}', values: 9000000x40 }
      - { series: 'autopilot_log_lines_dropped{job="autopilot",instance="n1"}', values: 0x40 }
      - { series: 'up{job="database",instance="n1"}', values: 0x40 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: the last server goes down, then one returns
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1 0x9 }
      - { series: 'up{job="autopilot",instance="n2"}', values: 1x3 0x3 1x2 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 9m
        exp_samples: []

  - name: a server is missing, then replaced
    interval: 1m
    input_series:
      - { series: 'autopilot_servers_missing{job="autopilot",instance="n1"}', values: 0 1x19 0x5 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ServersMissing",alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ServersMissing",alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ServersMissing",alertstate="firing"})
        eval_time: 23m
        exp_samples: []

  - name: no server was ever reachable
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 0x5 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]

  - name: the targets of one of two clusters disappear
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1 1 stale }
      - { series: 'up{job="autopilot-eu",instance="n1"}', values: 1x40 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]

  - name: a job of another name goes down
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: 1 1 0x9 }
      - { series: 'autopilot_short_of_room{job="kv",instance="n1"}', values: 0 0 stale }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="kv",severity="critical"}', value: 1 }]

  - name: there are no targets at all
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AllServersDown",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{severity="critical"}', value: 1 }]

  - name: the leader is lost
    interval: 1m
    input_series:
      - { series: 'consul_server_isLeader{job="autopilot",instance="n1"}', values: 1 1 0x5 }
      - { series: 'consul_server_isLeader{job="autopilot",instance="n2"}', values: 0x7 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="NoLeader",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="NoLeader",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]

  - name: the failure tolerance stays at 0
    interval: 1m
    input_series:
      - { series: 'consul_autopilot_failure_tolerance{job="autopilot",instance="n1"}', values: 1 0x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="NextFailureStopsTheCluster",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="NextFailureStopsTheCluster",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]

  - name: the cluster stays unhealthy
    interval: 1m
    input_series:
      - { series: 'consul_autopilot_healthy{job="autopilot",instance="n1"}', values: 1 0x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="Unhealthy",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="Unhealthy",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]

  - name: one server is down
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1 0x9 }
      - { series: 'up{job="autopilot",instance="n2"}', values: 1x10 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ServerSilent",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ServerSilent",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",instance="n1"}', value: 1 }]

  - name: four elections, with counters that start at 0
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'up{job="autopilot",instance="n2"}', values: 1x40 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n1"}', values: 0x4 1 1 2x33 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n2"}', values: 0x5 1 1 2x32 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: four elections, with counters that first appear at 1
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'up{job="autopilot",instance="n2"}', values: 1x40 }
      - { series: 'up{job="autopilot",instance="n3"}', values: 1x40 }
      - { series: 'up{job="autopilot",instance="n4"}', values: 1x40 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n1"}', values: _x5 1x30 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n2"}', values: _x6 1x30 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n3"}', values: _x7 1x30 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n4"}', values: _x8 1x30 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: a failed scrape does not count old elections again
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x4 0 0 1x9 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n1"}', values: 9x4 stale _ 9x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: elections during failed scrapes count
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x4 0 0 1x9 }
      - { series: 'consul_raft_state_leader{job="autopilot",instance="n1"}', values: 9x4 stale _ 13x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LeadersChangeOften",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]

  - name: the first failure counts
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'autopilot_events{job="autopilot",instance="n1",kind="failed",reason="timeout"}', values: _x5 1 2 3 4x30 }
      - { series: 'autopilot_events{job="autopilot",instance="n1",kind="promoted",reason="stable"}', values: 0+5x40 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",reason="timeout"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: four failures before the first sample
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x40 }
      - { series: 'autopilot_events{job="autopilot",instance="n1",kind="failed",reason="timeout"}', values: _x5 4x30 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",reason="timeout"}', value: 1 }]

  - name: failures after a restart count from 0
    interval: 1m
    input_series:
      - { series: 'up{job="autopilot",instance="n1"}', values: 1x4 0 1x20 }
      - { series: 'autopilot_events{job="autopilot",instance="n1",kind="failed",reason="timeout"}', values: 4x4 stale _ _ 4x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="AutopilotFails",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",reason="timeout"}', value: 1 }]

  - name: commits stay slow
    interval: 1m
    input_series:
      - { series: 'consul_raft_commitTime{job="autopilot",instance="n1",quantile="0.99"}', values: 20 600x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="SlowWrites",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="SlowWrites",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]

  - name: a disk fills up
    interval: 1m
    input_series:
      - { series: 'autopilot_short_of_room{job="autopilot",instance="n1"}', values: 0 1x5 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="DiskFull",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="DiskFull",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{job="autopilot",severity="critical",instance="n1"}', value: 1 }]

  - name: snapshots keep failing
    interval: 1m
    input_series:
      - { series: 'autopilot_snapshot_failing{job="autopilot",instance="n1"}', values: 0 1x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="SnapshotsFail",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="SnapshotsFail",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="critical",instance="n1"}', value: 1 }]

  - name: one quarantine ends and another lasts
    interval: 1m
    input_series:
      - { series: 'autopilot_quarantined{job="autopilot",instance="n1"}', values: 0 1x15 }
      - { series: 'autopilot_quarantined{job="autopilot",instance="n2"}', values: 0 1 1 0x13 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="StateDiverged",alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="StateDiverged",alertstate="firing"})
        eval_time: 11m
        exp_samples: [{ labels: '{job="autopilot",severity="critical",instance="n1"}', value: 1 }]

  - name: two healthy sides are scraped, and one is fenced after five minutes
    interval: 1m
    input_series:
      - { series: 'consul_autopilot_healthy{job="autopilot",instance="n1"}', values: 1x20 }
      - { series: 'consul_autopilot_healthy{job="autopilot",instance="n2"}', values: 1x20 }
      - { series: 'autopilot_other_side_serves{job="autopilot",instance="n1"}', values: 0 1x4 0x15 }
      - { series: 'autopilot_other_side_serves{job="autopilot",instance="n2"}', values: 0x20 }
      - { series: 'autopilot_findings{job="autopilot",instance="n1",code="related-cluster"}', values: _ 1x19 }
      - { series: 'autopilot_findings{job="autopilot",instance="n2",code="old-data"}', values: 1x20 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="TwoSidesServe",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname=~"TwoSidesServe|OtherSideRemains",alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="OtherSideRemains",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{job="autopilot",severity="warning"}', value: 1 }]

  - name: the last server that knew a recent backup is overdue too
    interval: 1m
    input_series:
      - { series: 'autopilot_backup_overdue{job="autopilot",instance="n1"}', values: 1x15 }
      - { series: 'autopilot_backup_overdue{job="autopilot",instance="n2"}', values: 0x4 1x10 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="BackupOverdue",alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="BackupOverdue",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="autopilot",severity="critical"}', value: 1 }]

  - name: the backups of one server keep failing
    interval: 1m
    input_series:
      - { series: 'autopilot_backup_failing{job="autopilot",instance="n1"}', values: 0 1x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="BackupFails",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="BackupFails",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",instance="n1"}', value: 1 }]

  - name: gossip with a wrong key keeps arriving
    interval: 1m
    input_series:
      - { series: 'autopilot_gossip_refused{job="autopilot",instance="n1",reason="key"}', values: 0+5x9 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ForeignGossip",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="ForeignGossip",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",instance="n1",reason="key"}', value: 1 }]

  - name: a certificate has less than 14 days left
    interval: 1m
    input_series:
      - { series: 'consul_agent_tls_cert_expiry{job="autopilot",instance="n1"}', values: 1209660-60x5 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="CertificateEnds",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="CertificateEnds",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",instance="n1"}', value: 1 }]

  - name: log lines are dropped once
    interval: 1m
    input_series:
      - { series: 'autopilot_log_lines_dropped{job="autopilot",instance="n1"}', values: 0x19 7x30 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LogLinesDropped",alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LogLinesDropped",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",instance="n1"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LogLinesDropped",alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: log lines were dropped before the first sample
    interval: 1m
    input_series:
      - { series: 'autopilot_log_lines_dropped{job="autopilot",instance="n1"}', values: _x5 7x30 }
    promql_expr_test:
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LogLinesDropped",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="autopilot",severity="warning",instance="n1"}', value: 1 }]
      - expr: group without (alertname, alertstate) (ALERTS{alertname="LogLinesDropped",alertstate="firing"})
        eval_time: 30m
        exp_samples: []
