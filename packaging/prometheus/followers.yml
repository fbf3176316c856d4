# Alerts for the followers of a backup: mirrors, standbys and feeds. prometheus.yml shows the setup that they need.

groups:
  - name: pontoon-followers
    interval: 10s
    rules:
      # An average, because a follower that keeps crashing answers some scrapes.
      - alert: follower-down
        expr: avg_over_time(up{job=~".*pontoon-followers.*"}[5m]) < 0.5
        for: 1m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Follower {{ $labels.instance }} does not answer"
          page: docs/alerts/followers.md#follower-down

      # Keep the threshold well above the backup's `--every`.
      - alert: follower-lags
        expr: pontoon_follower_lag_seconds > 60
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Follower {{ $labels.instance }} is over a minute behind"
          page: docs/alerts/followers.md#follower-lags

      - alert: follower-other-cluster
        expr: pontoon_follower_other_cluster == 1 or pontoon_follower_replica_of_other_cluster == 1
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: "Follower {{ $labels.instance }} refuses another cluster's backup or replica"
          page: docs/alerts/followers.md#follower-other-cluster

      # Looks back, so that restarts do not reset the wait.
      - alert: standby-not-ready
        expr: last_over_time(pontoon_follower_standby_ready[2m]) == 0
        for: 10m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Standby {{ $labels.instance }} cannot take over"
          page: docs/alerts/followers.md#standby-not-ready

      - alert: mirror-commands-refused
        expr: pontoon_follower_replica_errors > 0
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "The replica of mirror {{ $labels.instance }} has refused commands, and lacks writes"
          page: docs/alerts/followers.md#mirror-commands-refused
