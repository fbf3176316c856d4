# `promtool test rules tests-of-followers.yml`: each alert is silent, fires, and ends. tests.yml explains the notation.

rule_files:
  - alerts.yml
  - followers.yml
evaluation_interval: 10s

tests:
  - name: a restart is silent, a follower that stays away or keeps crashing is not, and neither counts as a node
    interval: 1m
    input_series:
      - { series: 'up{job="pontoon-followers", instance="restarts"}', values: 1x5 0 1x23 }
      - { series: 'up{job="pontoon-followers", instance="gone"}', values: 1x5 0x9 1x14 }
      - { series: 'up{job="pontoon-followers", instance="crashes"}', values: 1x5 0x2 1 0x2 1 0x1 1x14 }
      - { series: 'up{job="web", instance="other"}', values: 0x30 }
    promql_expr_test:
      - { expr: &firing 'ALERTS{alertstate="firing"}', eval_time: 7m }
      - { expr: *firing, eval_time: 25m }
    alert_rule_test:
      - { alertname: process-gone, eval_time: 13m }
      - alertname: follower-down
        eval_time: 13m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, job: pontoon-followers, instance: gone }
            exp_annotations:
              summary: Follower gone does not answer
              page: docs/alerts/followers.md#follower-down
          - exp_labels: { service: pontoon, severity: warning, job: pontoon-followers, instance: crashes }
            exp_annotations:
              summary: Follower crashes does not answer
              page: docs/alerts/followers.md#follower-down

  - name: only lasting lag is reported
    interval: 1m
    input_series:
      - { series: 'pontoon_follower_lag_seconds{instance="spike"}', values: 10 70 130 10x27 }
      - { series: 'pontoon_follower_lag_seconds{instance="stuck"}', values: 10+60x10 10x19 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 12m }
    alert_rule_test:
      - alertname: follower-lags
        eval_time: 7m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, instance: stuck }
            exp_annotations:
              summary: Follower stuck is over a minute behind
              page: docs/alerts/followers.md#follower-lags

  - name: another cluster's backup or replica is reported at once
    interval: 1m
    input_series:
      - { series: 'pontoon_follower_other_cluster{instance="backup"}', values: 0 0 1 0 }
      - { series: 'pontoon_follower_other_cluster{instance="replica"}', values: 0x3 }
      - { series: 'pontoon_follower_replica_of_other_cluster{instance="replica"}', values: 0 0 1 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - { expr: *firing, eval_time: 3m }
    alert_rule_test:
      - alertname: follower-other-cluster
        eval_time: 2m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, instance: backup }
            exp_annotations:
              summary: Follower backup refuses another cluster's backup or replica
              page: docs/alerts/followers.md#follower-other-cluster
          - exp_labels: { service: pontoon, severity: critical, instance: replica }
            exp_annotations:
              summary: Follower replica refuses another cluster's backup or replica
              page: docs/alerts/followers.md#follower-other-cluster

  - name: a standby has time to load, and a restart does not hide that it is not ready
    interval: 1m
    input_series:
      - { series: 'pontoon_follower_standby_ready{instance="loads"}', values: 0x5 1x14 }
      - { series: 'pontoon_follower_standby_ready{instance="small"}', values: 0x5 stale 0x5 1x7 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 14m }
    alert_rule_test:
      - alertname: standby-not-ready
        eval_time: 11m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, instance: small }
            exp_annotations:
              summary: Standby small cannot take over
              page: docs/alerts/followers.md#standby-not-ready

  - name: refused commands are reported until a full sync
    interval: 1m
    input_series:
      - { series: 'pontoon_follower_replica_errors{instance="intact"}', values: 0x30 }
      - { series: 'pontoon_follower_replica_errors{instance="refuses"}', values: 0 0 2x20 0x5 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - { expr: *firing, eval_time: 24m }
    alert_rule_test:
      - alertname: mirror-commands-refused
        eval_time: 20m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, instance: refuses }
            exp_annotations:
              summary: The replica of mirror refuses has refused commands, and lacks writes
              page: docs/alerts/followers.md#mirror-commands-refused
