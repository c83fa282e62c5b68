# Unit tests for alerts.yml. Run them with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  # Region a loses one of its three nodes, Region b loses its only node, and Region c stays healthy.
  - interval: 15s
    input_series:
      - {series: 'keyrum_voters{job="k",region="a",node="1"}', values: '3x40'}
      - {series: 'keyrum_node_up{job="k",region="a",node="1"}', values: '1x40'}
      - {series: 'keyrum_node_up{job="k",region="a",node="2"}', values: '1x40'}
      - {series: 'keyrum_node_up{job="k",region="a",node="3"}', values: '1x10 stale'}
      - {series: 'keyrum_voters{job="k",region="b",node="1"}', values: '1x10 stale'}
      - {series: 'keyrum_node_up{job="k",region="b",node="1"}', values: '1x10 stale'}
      - {series: 'keyrum_voters{job="k",region="c",node="1"}', values: '1x40'}
      - {series: 'keyrum_node_up{job="k",region="c",node="1"}', values: '1x40'}
      - {series: 'keyrum_leader{job="k",region="a",node="1"}', values: '0x40'}
      - {series: 'keyrum_leader{job="k",region="c",node="1"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 2m
        alertname: KeyrumNodeDown
      - eval_time: 8m
        alertname: KeyrumNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: k, region: a}
            exp_annotations:
              summary: "a has 1 node(s) down"
              description: "Run `keyrum cluster status` to see which nodes are down and why. The Region stays available while it has a quorum."
          - exp_labels: {severity: warning, job: k, region: b}
            exp_annotations:
              summary: "b has 1 node(s) down"
              description: "Run `keyrum cluster status` to see which nodes are down and why. The Region stays available while it has a quorum."
      - eval_time: 1m
        alertname: KeyrumNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: k, region: a}
            exp_annotations:
              summary: "a has no leader and is rejecting writes"
              description: "The Region has no quorum. No acknowledged write is lost. Restart or reconnect the missing nodes."
  # One in ten requests to Region a fails for lack of a quorum. Client errors in Region b do not trigger the alert.
  - interval: 15s
    input_series:
      - {series: 'keyrum_calls_total{job="k",region="a",operation="Sign",result="ok"}', values: '0+9x60'}
      - {series: 'keyrum_calls_total{job="k",region="a",operation="Sign",result="DependencyTimeoutException"}', values: '0+1x60'}
      - {series: 'keyrum_calls_total{job="k",region="b",operation="Sign",result="NotFoundException"}', values: '0+1x60'}
      - {series: 'keyrum_log_committed_index{job="k",region="a",node="1"}', values: '5000x60'}
      - {series: 'keyrum_log_applied_index{job="k",region="a",node="1"}', values: '5000x60'}
      - {series: 'keyrum_log_applied_index{job="k",region="a",node="2"}', values: '1000x60'}
    alert_rule_test:
      - eval_time: 12m
        alertname: KeyrumCallsFail
        exp_alerts:
          - exp_labels: {severity: critical, job: k, region: a}
            exp_annotations:
              summary: "10% of the requests to a are failing with server errors"
      - eval_time: 12m
        alertname: KeyrumNodeBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: k, region: a, node: "2"}
            exp_annotations:
              summary: "a/2 is 4000 log entries behind its Region's commit index"
  # The endpoint is running, but its Region was already down when Prometheus started.
  - interval: 1m
    input_series:
      - {series: 'keyrum_region_info{job="k",region="a"}', values: '1x9'}
    promql_expr_test:
      - expr: &firing 'count by (alertname, severity, region, node) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="KeyrumRegionDown",severity="critical",region="a"}', value: 1}
  # Two endpoints report every node. Node 3 goes down and is later removed from the Region.
  - interval: 1m
    input_series:
      - {series: 'keyrum_voters{job="k",region="a",node="1",instance="h1"}', values: '3x9 2x9'}
      - {series: 'keyrum_node_up{job="k",region="a",node="1",instance="h1"}', values: '1x19'}
      - {series: 'keyrum_node_up{job="k",region="a",node="2",instance="h1"}', values: '1x19'}
      - {series: 'keyrum_node_up{job="k",region="a",node="3",instance="h1"}', values: '1x4 stale'}
      - {series: 'keyrum_voters{job="k",region="a",node="1",instance="h2"}', values: '3x9 2x9'}
      - {series: 'keyrum_node_up{job="k",region="a",node="1",instance="h2"}', values: '1x19'}
      - {series: 'keyrum_node_up{job="k",region="a",node="2",instance="h2"}', values: '1x19'}
      - {series: 'keyrum_node_up{job="k",region="a",node="3",instance="h2"}', values: '1x4 stale'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="KeyrumNodeDown",severity="warning",region="a"}', value: 1}
      - expr: *firing
        eval_time: 12m
  # Node 1 is not ready. Node 2 is ready, and later goes down.
  - interval: 1m
    input_series:
      - {series: 'keyrum_node_up{job="k",region="a",node="1"}', values: '1x9'}
      - {series: 'keyrum_node_ready{job="k",region="a",node="1"}', values: '1 0x8'}
      - {series: 'keyrum_node_up{job="k",region="a",node="2"}', values: '1x4 0x4'}
      - {series: 'keyrum_node_ready{job="k",region="a",node="2"}', values: '1x4 stale'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="KeyrumNodeNotReady",severity="warning",region="a",node="1"}', value: 1}
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="KeyrumNodeNotReady",severity="warning",region="a",node="1"}', value: 1}
          - {labels: '{alertname="KeyrumRegionNotReady",severity="critical",region="a"}', value: 1}
  # A disk fills up until the next snapshot no longer fits.
  - interval: 1m
    input_series:
      - {series: 'keyrum_disk_size_bytes{job="k",region="a",node="1"}', values: '1e10x29'}
      - {series: 'keyrum_snapshots_size_bytes{job="k",region="a",node="1"}', values: '2e8x29'}
      - {series: 'keyrum_disk_free_bytes{job="k",region="a",node="1"}', values: '5e9x9 5e8x9 2e8x9'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="KeyrumDiskSpaceLow",severity="warning",region="a",node="1"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KeyrumDiskSpaceLow",severity="warning",region="a",node="1"}', value: 1}
          - {labels: '{alertname="KeyrumDiskAlmostFull",severity="critical",region="a",node="1"}', value: 1}
  # The clock of node 1 is behind its peers, that of node 2 is ahead of Prometheus, and that of node 3 is in tolerance.
  - interval: 1m
    input_series:
      - {series: 'keyrum_clock_skew_seconds{job="k",region="a",node="1"}', values: '-600x9'}
      - {series: 'keyrum_clock_skew_seconds{job="k",region="a",node="2"}', values: '0x9'}
      - {series: 'keyrum_clock_timestamp_seconds{job="k",region="a",node="2"}', values: '600+60x9'}
      - {series: 'keyrum_clock_skew_seconds{job="k",region="a",node="3"}', values: '2x9'}
      - {series: 'keyrum_clock_timestamp_seconds{job="k",region="a",node="3"}', values: '2+60x9'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="KeyrumClockSkew",severity="warning",region="a",node="1"}', value: 1}
          - {labels: '{alertname="KeyrumClockSkew",severity="warning",region="a",node="2"}', value: 1}
