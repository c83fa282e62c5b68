# promtool test rules long-outage.test.yml
# A separate file, because evaluating a whole day needs a coarser interval.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  # A Region dies with its scrape target, stays critical for more than a day, and recovers.
  - interval: 5m
    input_series:
      - {series: 'keyrum_voters{job="k",region="a",node="1"}', values: '1 1 stale _x317 1x9'}
      - {series: 'keyrum_node_up{job="k",region="a",node="1"}', values: '1 1 stale _x317 1x9'}
      - {series: 'up{job="k"}', values: '1 1 0x317 1x9'}
    promql_expr_test:
      - expr: &firing 'count by (alertname, severity, region, node) (ALERTS{alertstate="firing"})'
        eval_time: 5m
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KeyrumRegionDown",severity="critical",region="a"}', value: 1}
          - {labels: '{alertname="KeyrumNodeDown",severity="warning",region="a"}', value: 1}
      - expr: *firing
        eval_time: 26h
        exp_samples:
          - {labels: '{alertname="KeyrumRegionDown",severity="critical",region="a"}', value: 1}
      - expr: *firing
        eval_time: 27h
