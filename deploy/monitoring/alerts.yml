# For one cluster. The nodes find the problems of docs/reference/problems.md themselves, so these rules only pass them on,
# and add what a node cannot report. `promtool test rules alerts_test.yml` tests the rules.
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

      # Each problem once. A node that is cut off blames all others, so it counts only while no node has a quorum.
      - record: muster:problem
        expr: >
          max by (code, member, level, function, about) (
            muster_problem unless on (instance) (muster_quorum == 0 and on () max(muster_quorum) == 1)
          )

      # A node repairs wrong data within seconds, but the disk that caused it remains.
      - alert: MusterReplicaDiverged
        expr: max by (member) (max_over_time(muster_problem{code=~"replica_diverged|wrong_data"}[10m]))
        labels: { severity: critical }
        annotations:
          summary: "The data of member {{ $labels.member }} differed from that of the others. Run `muster cluster status`, and check its disk."

      # `no_quorum` and `not_ready` concern only the node that reports them.
      - alert: MusterClusterUnhealthy
        expr: muster:problem{level="failing",code!~"no_quorum|not_ready|replica_diverged|wrong_data"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: &problem >-
            There is the problem {{ $labels.code }}
            {{- with $labels.function }} of function {{ . }}{{ end }}
            {{- with $labels.member }} on node {{ . }}{{ end }}
            {{- with $labels.about }} ({{ . }}){{ end }}. `muster status` says what to do.

      # The cluster works, but an app does not, or its data is at risk.
      - alert: MusterAppInDanger
        expr: muster:problem{level="warning",code=~"requests_failing|not_running|crash_loop|backup_failing|volume_unsaved|volume_stranded"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: *problem

      # The delay outlasts the restart of a node.
      - alert: MusterClusterDegraded
        expr: muster:problem{level="warning",code!~"replica_diverged|requests_failing|not_running|crash_loop|backup_failing|volume_unsaved|volume_stranded"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: *problem
