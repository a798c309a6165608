# Alerting rules for Prometheus. Each job is one cluster. docs/operations/monitoring.md has the scrape configuration.
groups:
  - name: autopilot
    rules:
      # The jobs that are clusters, by name or by their metrics. A job is remembered for a day after its targets disappear.
      - record: job:autopilot:known
        expr: |
          group by (job) (last_over_time(up{job=~"autopilot.*"}[1d]))
          or group by (job) (last_over_time(autopilot_short_of_room[1d]))
      - alert: AllServersDown
        expr: (job:autopilot:known unless on (job) up == 1) or absent(job:autopilot:known)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No server of {{ or $labels.job "any cluster" }} can be scraped
          action: Start the servers. If they are running, check the targets page of Prometheus for discovery, TLS and token errors.
      - alert: NoLeader
        expr: sum by (job) (consul_server_isLeader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No server of {{ $labels.job }} leads, so nothing can be written
          action: Start servers until more than half of the voters run. Each says in its log whom it misses.
      - alert: NextFailureStopsTheCluster
        expr: max by (job) (consul_autopilot_failure_tolerance) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.job }} stops when one more voter fails'
          action: Run "autopilot operator autopilot health", then start the servers that it misses, or add one.
      - alert: Unhealthy
        expr: max by (job) (consul_autopilot_healthy) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A server of {{ $labels.job }} is not healthy
          action: Run "autopilot operator autopilot state"; it says which one, and why.
      - alert: ServersMissing
        expr: max by (job) (autopilot_servers_missing) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job }} lacks {{ $value }} of its servers'
          action: Run "autopilot operator autopilot plan", and start the servers that it names, or check the script that starts them.
      - alert: ServerSilent
        expr: up == 0 and on (job) job:autopilot:known
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} does not answer'
          action: Start it again, or replace it.
      # increase() misses the first value of a series, so this sums the increase of each minute. The previous value is the one of a
      # minute ago or, after failed scrapes, the last one seen. A new or reset series counts in full, except on a target's first scrape.
      # "+ 0" drops the metric name, as the subtraction does, so that both branches give the same series.
      - alert: LeadersChangeOften
        expr: |
          sum by (job) (sum_over_time((
            consul_raft_state_leader - (
              consul_raft_state_leader offset 1m
              or last_over_time(consul_raft_state_leader[1d] offset 1m) unless on (job, instance) up offset 1m == 1
            ) >= 0
            or consul_raft_state_leader + 0 and on (job, instance) up offset 1m
          )[15m:1m])) > 3
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.job }} got a new leader {{ $value | humanize }} times in 15 minutes'
          action: Look for slow disks, a busy processor or a network that loses packets.
      - alert: SlowWrites
        expr: max by (job) (consul_raft_commitTime{quantile="0.99"}) > 500
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: One write of a hundred takes {{ $value | humanize }} ms in {{ $labels.job }}
          action: Compare consul_raft_leader_dispatchLog, which is the time of the disk.
      - alert: DiskFull
        expr: autopilot_short_of_room == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} is out of disk space'
          action: Delete keys, or other files on its disk.
      - alert: SnapshotsFail
        expr: autopilot_snapshot_failing == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} cannot take a snapshot, so its log grows until writes stop'
          action: Read the reason in its log, or in the output of autopilot info.
      - alert: StateDiverged
        expr: autopilot_quarantined == 1 or autopilot_replicas_differ == 1 or autopilot_log_conflict == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} reports differing states that no rebuild has resolved'
          action: Run "autopilot operator raft verify", and read the notes of "autopilot operator autopilot health".
      # Each side reports the other, so it does not matter which of them is scraped.
      - alert: TwoSidesServe
        expr: max by (job) (autopilot_other_side_serves) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Two sides of {{ $labels.job }} have a leader, and each lacks the writes of the other
          action: Read the notes of "autopilot operator autopilot health", and run "autopilot operator raft keep" against the side that you want.
      - alert: OtherSideRemains
        expr: max by (job) (autopilot_findings{code="related-cluster"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Servers from the other side of a recovery of {{ $labels.job }} have not rejoined
          action: Follow the note related-cluster of "autopilot operator autopilot health".
      - alert: BackupOverdue
        expr: min by (job) (autopilot_backup_overdue) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No backup of {{ $labels.job }} has succeeded for two intervals
          action: Read the notes of "autopilot operator autopilot health".
      - alert: BackupFails
        expr: autopilot_backup_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The scheduled backups of {{ $labels.instance }} fail
          action: Check its backup directory and command. Its log has the error.
      # Counted as in LeadersChangeOften: each series first appears with its first event.
      - alert: AutopilotFails
        expr: |
          sum by (job, reason) (sum_over_time((
            autopilot_events{kind="failed"} - (
              autopilot_events{kind="failed"} offset 1m
              or last_over_time(autopilot_events{kind="failed"}[1d] offset 1m) unless on (job, instance) up offset 1m == 1
            ) >= 0
            or autopilot_events{kind="failed"} + 0 and on (job, instance) up offset 1m
          )[15m:1m])) > 3
        labels: { severity: warning }
        annotations:
          summary: 'Autopilot of {{ $labels.job }} cannot do what it decided: {{ $labels.reason }}'
          action: Run "autopilot operator autopilot events --audit".
      - alert: ForeignGossip
        expr: sum by (job, instance, reason) (rate(autopilot_gossip_refused[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} gets gossip without a right key ({{ $labels.reason }})'
          action: Its log names the sender. Compare the keys if that is a server of this cluster.
      - alert: CertificateEnds
        expr: consul_agent_tls_cert_expiry < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: A certificate in the chain of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          action: Replace the certificate files. The server reloads them automatically.
      - alert: LogLinesDropped
        expr: |
          increase(autopilot_log_lines_dropped[15m]) > 0
          or (autopilot_log_lines_dropped > 0 unless last_over_time(autopilot_log_lines_dropped[1d] offset 15m))
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} dropped log lines'
          action: Check the program or disk that receives its standard error. It is stalled or too slow.
