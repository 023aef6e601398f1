# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: two of three nodes are dead
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 0x20 }
      - { series: 'muster_engine_up{instance="a"}', values: 0x20 }
      - { series: 'muster_failures_tolerated{instance="a"}', values: 0x20 }
      - { series: 'muster_peer_up{instance="a",peer="2"}', values: 0x20 }
      - { series: 'muster_peer_up{instance="a",peer="3"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="MusterNoQuorum"}', value: 1 }
          - { labels: '{alertname="MusterNodeCutOff"}', value: 1 }
          - { labels: '{alertname="MusterMemberDown",peer="2"}', value: 1 }
          - { labels: '{alertname="MusterMemberDown",peer="3"}', value: 1 }

  - name: an isolated node does not make the others look down
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 0x20 }
      - { series: 'muster_quorum{instance="b"}', values: 1x20 }
      - { series: 'muster_failures_tolerated{instance="b"}', values: 0x20 }
      - { series: 'muster_peer_up{instance="a",peer="2"}', values: 0x20 }
      - { series: 'muster_peer_up{instance="b",peer="1"}', values: 0x20 }
      - { series: 'muster_peer_up{instance="c",peer="1"}', values: 0x20 }
      - { series: 'muster_peer_up{instance="c",peer="2"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="MusterNodeCutOff"}', value: 1 }
          - { labels: '{alertname="MusterMemberDown",peer="1"}', value: 1 }
          - { labels: '{alertname="MusterNoFailureTolerated"}', value: 1 }

  - name: a paused cluster with a failed engine, a slow disk and a slow link
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 1x40 }
      - { series: 'muster_cluster_paused{instance="a"}', values: 1x40 }
      - { series: 'muster_engine_up{instance="a"}', values: 0x40 }
      - { series: 'muster_storage_sync_seconds{instance="a"}', values: 0.12+0.001x40 }
      - { series: 'muster_peer_round_trip_seconds{instance="a",peer="2"}', values: 0.06x40 }
      - { series: 'muster_peer_round_trip_seconds{instance="a",peer="3"}', values: 0.001x40 }
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="MusterClusterPaused"}', value: 1 }
          - { labels: '{alertname="MusterEngineDown"}', value: 1 }
          - { labels: '{alertname="MusterSlowDisk"}', value: 1 }
          - { labels: '{alertname="MusterSlowPeerLink",peer="2"}', value: 1 }

  - name: each problem fires one alert, however many nodes know it, and a divergence even after its repair
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="no_inodes",member="2",level="warning"}', values: 1x10 }
      - { series: 'muster_problem{instance="b",code="no_inodes",member="2",level="warning"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="unreachable",member="3",level="warning"}', values: _x9 1 1 }
      - { series: 'muster_problem{instance="a",code="node_down",member="5",level="warning"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="no_healthy_host",level="failing"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="replica_diverged",member="4",level="failing"}', values: _x3 1 stale }
      - { series: 'muster_problem{instance="a",code="rebuilds_exhausted",member="5",level="failing"}', values: 1x10 }
    promql_expr_test:
      - expr: count by (alertname, code, member) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="MusterClusterDegraded",code="no_inodes",member="2"}', value: 1 }
          - { labels: '{alertname="MusterClusterUnhealthy",code="no_healthy_host"}', value: 1 }
          - { labels: '{alertname="MusterReplicaDiverged",member="4"}', value: 1 }
          - { labels: '{alertname="MusterRebuildsExhausted",member="5"}', value: 1 }

  - name: a healthy cluster of one node, whose last sync was slow
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 1x20 }
      - { series: 'muster_cluster_paused{instance="a"}', values: 0x20 }
      - { series: 'muster_engine_up{instance="a"}', values: 1x20 }
      - { series: 'muster_failures_tolerated{instance="a"}', values: 0x20 }
      - { series: 'muster_storage_sync_seconds{instance="a"}', values: 0.002x10 3x9 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }

  - name: the backups of one voter are enough, until they stop
    interval: 1m
    input_series:
      - { series: 'muster_backup_timestamp_seconds{instance="a"}', values: 0x3600 }
      - { series: 'muster_backup_timestamp_seconds{instance="b"}', values: 0x1440 86400x2160 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="MusterBackupOverdue"}', eval_time: 53h, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertname="MusterBackupOverdue",alertstate="firing"})
        eval_time: 56h
        exp_samples:
          - { labels: '{alertname="MusterBackupOverdue"}', value: 1 }
