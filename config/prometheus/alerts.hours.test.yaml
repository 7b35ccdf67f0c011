# Like alerts.test.yaml, for the alerts that take hours to fire. A long evaluation interval keeps the tests fast.
rule_files: [alerts.yaml]
evaluation_interval: 150s
tests:
  - name: RingriftDrained fires
    interval: 150s
    input_series:
      - {series: 'ringrift_p2p_drained{job="ringrift",instance="a"}', values: '1x600'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftDrained",alertstate="firing"}'
        eval_time: 4h10m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftDrained",alertstate="firing",job="ringrift",instance="a",severity="info"}', value: 1}]
  - name: RingriftDrained is quiet after an hour
    interval: 150s
    input_series:
      - {series: 'ringrift_p2p_drained{job="ringrift",instance="a"}', values: '0x80 1x8 0x20'}
    promql_expr_test:
      - expr: 'ALERTS{alertname="RingriftDrained",alertstate="firing"}'
        eval_time: 4h10m
        exp_samples: []
  - name: RingriftNoSuccessor fires
    interval: 1m
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="no_successor"}', values: '1x80'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 70m
        exp_samples: [{labels: 'ALERTS{alertname="RingriftNoSuccessor",alertstate="firing",job="ringrift",severity="warning"}', value: 1}]
  - name: RingriftNoSuccessor is quiet during a slow reboot, and so are all other alerts
    interval: 1m
    input_series:
      - {series: 'ringrift_p2p_problem{job="ringrift",instance="a",problem="no_successor"}', values: '1x50 0x30'}
    promql_expr_test:
      - expr: 'max_over_time(ALERTS{alertstate="firing"}[2h])'
        eval_time: 70m
        exp_samples: []
