# Tests alerts.yml during a long outage. Run it with: promtool test rules long-outage.test.yml
# This test has its own file because evaluating a whole day needs a coarser evaluation interval.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  # A Region goes down together with its scrape target. The critical alert fires for more than a day, until it recovers.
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
