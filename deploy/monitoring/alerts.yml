# For one cluster. docs/reference/metrics.md explains the metrics. `promtool test rules alerts_test.yml` tests the rules.
groups:
  - name: muster
    rules:
      - alert: MusterNodeDown
        expr: up{job="muster"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} does not respond. Read its log."

      - alert: MusterNoQuorum
        expr: absent(muster_quorum == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node has a quorum. Nothing can be changed, and invocations are refused by default. Start the missing nodes."

      - alert: MusterNodeCutOff
        expr: muster_quorum == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} has no quorum. Check the peer port."

      - alert: MusterMemberDown
        expr: max by (peer) (muster_peer_up) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "No other node reaches member {{ $labels.peer }}. Start it, or run `muster cluster replace`."

      - alert: MusterNoFailureTolerated
        expr: max(muster_failures_tolerated) == 0 and max(muster_quorum) == 1 and min(muster_peer_up) == 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "The next failure of a voter ends the quorum. Run `muster cluster status`."

      - alert: MusterReplicaDiverged
        expr: max by (member) (max_over_time(muster_problem{code=~"replica_diverged|wrong_data"}[10m]))
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The data of member {{ $labels.member }} differed from that of the others. Run `muster cluster status`, and check its disk."

      - alert: MusterRebuildsExhausted
        expr: max by (member) (muster_problem{code="rebuilds_exhausted"})
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Member {{ $labels.member }} has lost its data too often to be rebuilt again. Replace its disk."

      - alert: MusterClusterUnhealthy
        expr: max by (code, member) (muster_problem{level="failing",code!~"no_quorum|not_ready|replica_diverged|wrong_data|rebuilds_exhausted"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has the problem {{ $labels.code }}. Run `muster cluster status`."

      - alert: MusterClusterDegraded
        expr: max by (code, member) (muster_problem{level="warning",code!~"node_silent|node_down|replica_diverged"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The cluster works around the problem {{ $labels.code }}. Run `muster cluster status`."

      - alert: MusterEngineDown
        expr: muster_engine_up == 0 and muster_quorum == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} has not started its engine, so it runs no instances. Read its log."

      - alert: MusterSlowDisk
        # An idle node keeps reporting its last sync.
        expr: quantile_over_time(0.5, muster_storage_sync_seconds[5m]) > 0.1 and changes(muster_storage_sync_seconds[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Syncs on node {{ $labels.instance }} take more than 100 ms, which delays writes. Check its disk."

      - alert: MusterSlowPeerLink
        expr: quantile_over_time(0.5, muster_peer_round_trip_seconds[5m]) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Round trips from {{ $labels.instance }} to member {{ $labels.peer }} take more than 50 ms. Check the network."

      - alert: MusterClusterPaused
        expr: max(muster_cluster_paused) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Schedules, async invocations and callbacks are held after a restore. Run `muster cluster resume`."

      - alert: MusterFrequentElections
        expr: max(changes(muster_raft_term[15m])) > 4
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The leader changes often. Check disks, network and CPU load."

      - alert: MusterNodeBehind
        expr: scalar(max(muster_raft_applied_index offset 2m)) > muster_raft_applied_index
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} is more than two minutes behind. Check its disk."

      - alert: MusterDiskNearlyFull
        expr: muster_disk_free_bytes < 2 * muster_disk_reserved_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} will soon refuse packages. Free disk space."

      - alert: MusterBackupOverdue
        # Only nodes with `[backup]` have the metric.
        expr: time() - max(muster_backup_timestamp_seconds) > 30 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "No node has written a complete backup for 30 hours. Run `muster-node doctor` on a voter, and read its log."

      - alert: MusterFunctionFailing
        expr: sum by (function) (rate(muster_function_invocations_total{code=~"5.."}[5m]))
          > 0.05 * sum by (function) (rate(muster_function_invocations_total[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of the invocations of {{ $labels.function }} fail. Run `muster logs`."

      - alert: MusterRequestsWaiting
        expr: sum by (function) (muster_function_requests_waiting) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Requests keep waiting for {{ $labels.function }}. Run `muster decisions`."

      - alert: MusterCallsLate
        expr: max(muster_calls_late_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Async invocations have been waiting for more than ten minutes. Run `muster calls`."

      - alert: MusterNewDeadLetters
        expr: max(muster_calls_dead) > max(muster_calls_dead offset 30m)
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "There are new dead letters. Run `muster calls --dead`."

      - alert: MusterCertificateNotIssued
        expr: max(muster_certificates_failing) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A certificate cannot be ordered or renewed. Run `muster domains`."

      - alert: MusterCertificateExpiring
        expr: min(muster_certificate_expiry_timestamp_seconds) - time() < 86400
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A certificate expires within a day. Run `muster domains`."

      - alert: MusterTelemetryDropped
        expr: rate(muster_traces_dropped_total[10m]) + rate(muster_log_lines_dropped_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} cannot deliver traces or logs. Read its log."
