# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: two of three nodes are dead
    interval: 1m
    input_series:
      - { series: 'up{job="muster",instance="b"}', values: 0x20 }
      - { series: 'up{job="muster",instance="c"}', values: 0x20 }
      - { series: 'muster_quorum{instance="a"}', values: 0x20 }
      - { series: 'muster_problem{instance="a",code="no_quorum",level="failing"}', values: 1x20 }
      - { series: 'muster_problem{instance="a",code="node_silent",member="2",level="warning"}', values: 1x20 }
      - { series: 'muster_problem{instance="a",code="node_silent",member="3",level="warning"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, member) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="MusterNodeDown"}', value: 2 }
          - { labels: '{alertname="MusterNoQuorum"}', value: 1 }
          - { labels: '{alertname="MusterNodeCutOff"}', value: 1 }
          - { labels: '{alertname="MusterClusterDegraded",member="2"}', value: 1 }
          - { labels: '{alertname="MusterClusterDegraded",member="3"}', value: 1 }

  - name: an isolated node does not make the others look down
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 0x20 }
      - { series: 'muster_quorum{instance="b"}', values: 1x20 }
      - { series: 'muster_problem{instance="a",code="no_quorum",level="failing"}', values: 1x20 }
      - { series: 'muster_problem{instance="a",code="node_silent",member="2",level="warning"}', values: 1x20 }
      - { series: 'muster_problem{instance="b",code="node_down",member="1",level="warning"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, member) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="MusterNodeCutOff"}', value: 1 }
          - { labels: '{alertname="MusterClusterDegraded",member="1"}', value: 1 }

  - name: each problem fires one alert, however many nodes report it, and a divergence even after its repair
    interval: 1m
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 1x10 }
      - { series: 'muster_quorum{instance="b"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="newer",member="2",function="shop",about="v-1",level="warning"}', values: 1x10 }
      - { series: 'muster_problem{instance="b",code="newer",member="2",function="shop",about="v-1",level="warning"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="newer",member="2",function="shop",about="v-2",level="warning"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="no_healthy_host",level="failing"}', values: 1x10 }
      - { series: 'muster_problem{instance="b",code="no_healthy_host",level="failing"}', values: 1x10 }
      - { series: 'muster_problem{instance="a",code="replica_diverged",member="4",level="failing"}', values: _x3 1 stale }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="MusterClusterDegraded",severity="warning"}', value: 2 }
          - { labels: '{alertname="MusterClusterUnhealthy",severity="critical"}', value: 1 }
          - { labels: '{alertname="MusterReplicaDiverged",severity="critical"}', value: 1 }
    alert_rule_test:
      - alertname: MusterClusterUnhealthy
        eval_time: 10m
        exp_alerts:
          - exp_labels: { code: no_healthy_host, level: failing, severity: critical }
            exp_annotations: { summary: "There is the problem no_healthy_host. `muster status` says what to do." }
      - alertname: MusterClusterDegraded
        eval_time: 10m
        exp_alerts:
          - exp_labels: { code: newer, member: "2", function: shop, about: v-1, level: warning, severity: warning }
            exp_annotations: { summary: "There is the problem newer of function shop on node 2 (v-1). `muster status` says what to do." }
          - exp_labels: { code: newer, member: "2", function: shop, about: v-2, level: warning, severity: warning }
            exp_annotations: { summary: "There is the problem newer of function shop on node 2 (v-2). `muster status` says what to do." }

  - name: an alert keeps firing through an election
    interval: 15s
    input_series:
      - { series: 'muster_quorum{instance="a"}', values: 1x19 0 1x4 }
      - { series: 'muster_problem{instance="a",code="no_inodes",member="2",level="warning"}', values: 1x25 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m30s
        exp_samples:
          - { labels: '{alertname="MusterClusterDegraded"}', value: 1 }

  - name: a node that restarts within 90 s fires nothing
    interval: 15s
    input_series:
      - { series: 'up{job="muster",instance="b"}', values: 1x3 0x4 1x30 }
      - { series: 'muster_quorum{instance="a"}', values: 1x39 }
      - { series: 'muster_quorum{instance="b"}', values: 1x3 stale _x4 0 1x29 }
      - { series: 'muster_problem{instance="a",code="node_down",member="2",level="warning"}', values: _x4 1x5 stale }
      - { series: 'muster_problem{instance="b",code="no_quorum",level="failing"}', values: _x9 1 stale }
      - { series: 'muster_problem{instance="b",code="not_ready",member="2",level="failing"}', values: _x10 1 stale }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])', eval_time: 9m, exp_samples: [] }
      - expr: count(count_over_time(ALERTS{alertname="MusterClusterDegraded",alertstate="pending"}[10m]))
        eval_time: 9m
        exp_samples: [{ labels: "{}", value: 1 }]

  - name: a cluster without problems
    interval: 1m
    input_series:
      - { series: 'up{job="muster",instance="a"}', values: 1x20 }
      - { series: 'muster_quorum{instance="a"}', values: 1x20 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }

  - name: an app whose requests fail is critical
    interval: 1m
    input_series:
      - series: 'muster_problem{instance="a",code="requests_failing",level="warning",function="shop"}'
        values: 1x5
    alert_rule_test:
      - eval_time: 5m
        alertname: MusterAppInDanger
        exp_alerts:
          - exp_labels: { severity: critical, code: requests_failing, level: warning, function: shop }
            exp_annotations:
              summary: "There is the problem requests_failing of function shop. `muster status` says what to do."
      - eval_time: 5m
        alertname: MusterClusterDegraded
