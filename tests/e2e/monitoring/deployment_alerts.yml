# Cases for `promtool test rules`, with one sample a minute.
rule_files: [../../../deploy/prometheus/alerts.yml]

tests:
  # A short restart fires nothing, and a degraded deployment only after a while.
  - interval: 1m
    input_series:
      - series: 'runyard_deployment_health{instance="a",project="p",deployment="down",health="down"}'
        values: 0 1x20
      - series: 'runyard_deployment_health{instance="a",project="p",deployment="restarted",health="down"}'
        values: 0x3 1x3 0x13
      - series: 'runyard_deployment_health{instance="a",project="p",deployment="degraded",health="healthy"}'
        values: 0x21
      - series: 'runyard_deployment_health{instance="a",project="p",deployment="asleep",health="healthy"}'
        values: 0x21
      - series: 'runyard_deployment_health{instance="a",project="p",deployment="asleep",health="asleep"}'
        values: 1x21
    promql_expr_test:
      - expr: 'count by (alertname, deployment) (ALERTS{alertname=~"RunyardDeployment.*",alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="RunyardDeploymentDown",deployment="down"}', value: 1 }
      - expr: 'count by (alertname, deployment) (ALERTS{alertname=~"RunyardDeployment.*",alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RunyardDeploymentDown",deployment="down"}', value: 1 }
          - { labels: '{alertname="RunyardDeploymentUnhealthy",deployment="degraded"}', value: 1 }

  # Server errors count early. Client errors count only if most requests end in them.
  - interval: 1m
    input_series:
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="crashing",revision="1",outcome="success"}'
        values: 0+90x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="crashing",revision="1",outcome="server_error"}'
        values: 0+10x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="answers-400",revision="1",outcome="success"}'
        values: 0x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="answers-400",revision="1",outcome="client_error"}'
        values: 0+85x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="some-404",revision="1",outcome="success"}'
        values: 0+70x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="some-404",revision="1",outcome="client_error"}'
        values: 0+30x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="one-failure",revision="1",outcome="success"}'
        values: 0x20
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="one-failure",revision="1",outcome="server_error"}'
        values: 0x9 1x10
    promql_expr_test:
      - expr: 'count by (alertname, deployment) (ALERTS{alertname=~"RunyardDeployment.*",alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RunyardDeploymentServerErrors",deployment="crashing"}', value: 1 }
          - { labels: '{alertname="RunyardDeploymentMostRequestsFail",deployment="answers-400"}', value: 1 }

  # The alert stays across a change of the leader, whose counters begin at zero.
  - interval: 1m
    input_series:
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="crashing",revision="1",outcome="success"}'
        values: 1000+90x9 stale
      - series: 'runyard_deployment_outcomes_total{instance="a",project="p",deployment="crashing",revision="1",outcome="server_error"}'
        values: 0+10x9 stale
      - series: 'runyard_deployment_outcomes_total{instance="b",project="p",deployment="crashing",revision="1",outcome="success"}'
        values: _x10 0+90x10
      - series: 'runyard_deployment_outcomes_total{instance="b",project="p",deployment="crashing",revision="1",outcome="server_error"}'
        values: _x10 0+10x10
    promql_expr_test:
      - expr: 'count by (alertname, deployment) (ALERTS{alertname=~"RunyardDeployment.*",alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="RunyardDeploymentServerErrors",deployment="crashing"}', value: 1 }
