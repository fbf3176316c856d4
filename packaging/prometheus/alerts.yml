# Pontoon's alerts. Each is named after its runbook in docs/alerts/. prometheus.yml shows the setup that they need.
#
# Shard alerts aggregate by `cluster` and `shard`, so that a leader change neither resolves nor restarts an alert.

groups:
  - name: pontoon-critical
    interval: 10s
    rules:
      # A pod without an address is not a target, so nodes are counted too. If none is left, the last hour's count stands in.
      - alert: process-gone
        expr: |
          max by (cluster, instance) (up{job=~".*pontoon.*", job!~".*pontoon-followers.*"}) == 0
          or (
            (
              count by (cluster) (pontoon_node_catalog_revision) < max by (cluster) (pontoon_node_cluster_nodes)
              or max by (cluster) (last_over_time(pontoon_node_cluster_nodes[1h])) unless on (cluster) pontoon_node_cluster_nodes
            )
            unless on (cluster) up{job=~".*pontoon.*", job!~".*pontoon-followers.*"} == 0
          )
        for: 1m
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: '{{ or $labels.instance "A node that is not among the targets" }} does not answer'
          page: docs/alerts/process-gone.md

      # Nodes count the seconds themselves: with `for`, one scrape during an election would do. Only a voter notices that its leader is
      # gone. Proxies report on shards without any running node, and for Redis servers; it takes two of their scrapes.
      - alert: shard-without-leader
        expr: |
          (
            max by (cluster, shard) (pontoon_node_leaderless_milliseconds) >= 10000
            unless on (cluster, shard)
            (pontoon_node_leaderless_milliseconds == 0 and pontoon_node_votes == 1 and pontoon_node_stopped == 0)
          )
          or (
            max by (cluster, instance) (
              pontoon_proxy_ready == 0
              and pontoon_proxy_ready offset 10s == 0
              and count_over_time(pontoon_proxy_ready[1m]) - sum_over_time(pontoon_proxy_ready[1m]) >= 2
            )
            unless on (cluster) (
              pontoon_node_leaderless_milliseconds{shard!="catalog"} > 0
              unless on (cluster, shard)
              (pontoon_node_leaderless_milliseconds == 0 and pontoon_node_votes == 1 and pontoon_node_stopped == 0)
            )
          )
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: >-
            {{ if not $labels.shard }}Proxy {{ $labels.instance }} reaches no leader of some shard
            {{- else if eq $labels.shard "catalog" }}The catalog has no leader: the cluster cannot be changed
            {{- else }}Shard {{ $labels.shard }} has no leader{{ end }}
          page: docs/alerts/shard-without-leader.md

      - alert: shard-lost
        expr: sum by (cluster, shard) (pontoon_node_awaits_state) >= max by (cluster, shard) (pontoon_node_replicas > 0)
        for: 30s
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} is lost: no disk is left that had its data"
          page: docs/alerts/shard-lost.md

      # A replica may be repaired between two scrapes, but the bug should still be reported. If a scrape saw the entry, the alert keeps its
      # labels for as long as the counter holds it. A recovery seals replicas for a few minutes, so only a lasting seal counts.
      - alert: poison-entry
        expr: |
          count by (cluster, shard, entry, command) (
            pontoon_node_poison_index
            or (
              last_over_time(pontoon_node_poison_index[15m])
              and on (cluster, shard) increase(pontoon_node_poison_entries_total[15m]) > 0
            )
          )
          or on (cluster, shard) count by (cluster, shard) (
            increase(pontoon_node_poison_entries_total[15m]) > 0
            or (pontoon_node_sealed == 1 and min_over_time(pontoon_node_sealed[10m]) == 1)
          )
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: >-
            A replica of shard {{ $labels.shard }}
            {{ if $labels.entry }}could not apply entry {{ $labels.entry }}{{ with $labels.command }} ({{ . }}){{ end }}
            {{- else }}could not apply an entry, or is sealed by an unfinished recovery or a revert{{ end }}
          page: docs/alerts/poison-entry.md

      - alert: requests-fail
        expr: |
          sum by (cluster) (rate(pontoon_proxy_error_replies_total{code=~"TIMEOUT|UNAVAILABLE|OOM|MISCONF"}[1m]))
          / sum by (cluster) (rate(pontoon_proxy_client_requests_total[1m]))
          > 0.01
        for: 2m
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests fail"
          page: docs/alerts/requests-fail.md

      # A replica whose scripts diverged is repaired within seconds, but its machine should still be inspected.
      - alert: replicas-differ
        expr: |
          count by (cluster, shard) (
            pontoon_node_last_verification == 2
            or pontoon_node_stopped == 1
            or increase(pontoon_node_script_divergences_total[15m]) > 0
          )
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: "Replicas of shard {{ $labels.shard }} differ"
          page: docs/alerts/replicas-differ.md

      # The replica may be rebuilt between two scrapes, but its disk should still be inspected.
      - alert: store-damaged
        expr: |
          count by (cluster, instance, shard) (
            pontoon_node_store_is_damaged == 1 or increase(pontoon_node_store_damages_total[15m]) > 0
          )
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: "The data of shard {{ $labels.shard }} on the disk of {{ $labels.instance }} is damaged"
          page: docs/alerts/store-damaged.md

      - alert: files-gone
        expr: count by (cluster, instance) (pontoon_node_files_are_gone == 1)
        labels: { service: pontoon, severity: critical }
        annotations:
          summary: "Data files of {{ $labels.instance }} were deleted or replaced: keep it running"
          page: docs/alerts/files-gone.md

  - name: pontoon-warnings
    interval: 30s
    rules:
      # Fewer voters are caught up than the shard should have, and they are a bare majority. Only a leader counts them.
      - alert: one-failure-left
        expr: |
          max by (cluster, shard) (max_over_time(pontoon_node_voters_in_step[1m])) > 0
          < max by (cluster, shard) (pontoon_node_replicas_wanted)
          <= floor(max by (cluster, shard) (max_over_time(pontoon_node_voters[1m])) / 2) + 1
        for: 15m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} stops at the next failure"
          page: docs/alerts/one-failure-left.md

      # One node that hears from a healthy backup is enough. Looks back, so that a restart of all nodes does not reset the wait.
      - alert: backup-fails
        expr: |
          min by (cluster) (
            last_over_time(pontoon_node_backups_failing[2m]) and last_over_time(pontoon_node_backups_continuous[2m]) > 0
          ) > 0
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: A continuous backup has stopped, lags, fails or cannot be restored
          page: docs/alerts/backup-fails.md

      - alert: slow-answers
        expr: |
          histogram_quantile(0.99,
            sum by (cluster, le) (rate(pontoon_proxy_request_duration_seconds_bucket{class!="blocking"}[2m]))
          ) > 0.1
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "1% of requests take {{ $value | humanizeDuration }} or longer"
          page: docs/alerts/slow-answers.md

      - alert: cpu-limit
        expr: pontoon_node_cpu_limited == 1
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} is limited by one CPU on {{ $labels.instance }}, while others are idle"
          page: docs/alerts/cpu-limit.md

      - alert: shard-stalls
        expr: pontoon_node_stalled_milliseconds > 1000
        for: 1m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} is not responding on {{ $labels.instance }}"
          page: docs/alerts/shard-stalls.md

      # Only the catalog's leader reports it. Looks back a minute, because a suspect gives up that leadership too.
      - alert: suspect-node
        expr: max by (cluster) (max_over_time(pontoon_node_balance_suspects[1m])) > 0
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "A node runs, but cannot serve well (nodes affected: {{ $value }})"
          page: docs/alerts/suspect-node.md

      # A sync that hangs is not counted until it ends.
      - alert: slow-disk
        expr: |
          count by (cluster, instance) (
            rate(pontoon_node_log_sync_seconds_sum[1m]) / rate(pontoon_node_log_sync_seconds_count[1m]) > 0.1
            or pontoon_node_disk_hangs == 1
          )
        for: 2m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          page: docs/alerts/slow-disk.md

      - alert: store-behind
        expr: max by (cluster, instance) (avg_over_time(pontoon_node_store_is_behind[5m])) > 0.5
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Writes wait for checkpoints or compaction on {{ $labels.instance }}"
          page: docs/alerts/store-behind.md

      # Most requests miss, and four fetches are in progress on average. Cold reads that the disk keeps up with are no problem.
      - alert: thrashing
        expr: |
          sum by (cluster, instance) (rate(pontoon_node_store_misses_total[2m]))
          > sum by (cluster, instance) (rate(pontoon_node_store_hits_total[2m]))
          and sum by (cluster, instance) (rate(pontoon_node_store_fetch_microseconds_total[2m])) >= 4e6
        for: 10m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Most requests on {{ $labels.instance }} wait for the disk"
          page: docs/alerts/thrashing.md

      - alert: cache-small
        expr: |
          sum by (cluster, instance) (pontoon_node_store_filter_bytes)
          > 0.75 * max by (cluster, instance) (pontoon_node_store_cache_bytes)
        for: 10m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "The filters of {{ $labels.instance }} do not fit its block cache"
          page: docs/alerts/cache-small.md

      - alert: index-incomplete
        expr: count by (cluster, instance) (pontoon_node_index_deferred > 0 or pontoon_node_indexes_failed > 0)
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot complete its search indexes, so searches are slower"
          page: docs/alerts/index-incomplete.md

      # Six hours smooth out snapshots, the last hour confirms that the trend continues, and a new node has no trend
      # yet. The forecast is ignored while the log causes most of the growth, because the node can free that space.
      - alert: disk-fills
        expr: |
          count by (cluster, instance) (
            pontoon_node_disk_is_full == 1
            or (
              predict_linear(pontoon_node_disk_free_bytes[6h], 86400) < pontoon_node_disk_wanted_bytes
              and predict_linear(pontoon_node_disk_free_bytes[1h], 86400) < pontoon_node_disk_wanted_bytes
              and count_over_time(pontoon_node_disk_free_bytes[1h] offset 1h)
              unless 2 * deriv(pontoon_node_log_excess_bytes[1h]) > -deriv(pontoon_node_disk_free_bytes[1h])
            )
          )
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be within a day"
          page: docs/alerts/disk-fills.md

      # At its limit a node alternates between full and not full, so refused writes count too. With `disk`, that is the limit, and
      # memory is expected to be full.
      - alert: memory-fills
        expr: |
          count by (cluster, instance) (
            pontoon_node_memory_is_full == 1
            or pontoon_node_memory_is_short == 1
            or increase(pontoon_node_writes_out_of_memory_total[2m]) > 0
            or (
              predict_linear(pontoon_node_memory_used_bytes[6h], 86400) > (pontoon_node_memory_limit_bytes > 0)
              and predict_linear(pontoon_node_memory_used_bytes[1h], 86400) > pontoon_node_memory_limit_bytes
              and count_over_time(pontoon_node_memory_used_bytes[1h] offset 1h)
              unless pontoon_node_memory_evicts == 1
              unless pontoon_node_data_limit_bytes > 0
            )
            or (
              predict_linear(pontoon_node_data_used_bytes[6h], 86400) > (pontoon_node_data_limit_bytes > 0)
              and predict_linear(pontoon_node_data_used_bytes[1h], 86400) > pontoon_node_data_limit_bytes
              and count_over_time(pontoon_node_data_used_bytes[1h] offset 1h)
              unless pontoon_node_memory_evicts == 1
            )
          )
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at its limit on data, or will be within a day"
          page: docs/alerts/memory-fills.md

      # Each shard enforces its own part of a quota, so the fullest one counts. Every replica reports both numbers.
      - alert: quota-fills
        expr: max by (cluster, database) (pontoon_shard_database_bytes / pontoon_shard_database_allowance_bytes) >= 0.9
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Database {{ $labels.database }} uses {{ $value | humanizePercentage }} of its quota in its fullest shard"
          page: docs/alerts/quota-fills.md

      - alert: clock-off
        expr: max by (cluster, instance) (pontoon_node_clock_off_milliseconds) / 1000 > 1
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off"
          page: docs/alerts/clock-off.md

      - alert: file-refused
        expr: |
          count by (cluster, instance) (
            pontoon_node_config_refused == 1 or pontoon_node_key_files_refused == 1
            or pontoon_proxy_config_refused == 1 or pontoon_proxy_key_files_refused == 1
          )
        for: 15m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not applied its current shards.toml, secret or certificate file"
          page: docs/alerts/file-refused.md

      - alert: moves-stand
        expr: |
          max by (cluster, shard) (max_over_time(pontoon_node_move_slots_left[1m])) > 0
          unless on (cluster, shard) increase(pontoon_node_moved_slots_total[2m]) > 0
        for: 10m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "{{ $value }} slots should move from shard {{ $labels.shard }}, but the move is stalled"
          page: docs/alerts/moves-stand.md

      # Only the catalog's leader reports this and the next metric. They are 0 on the other nodes.
      - alert: repair-blocked
        expr: max by (cluster) (pontoon_node_autopilot_repairs_blocked) > 0
        for: 5m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Replicas cannot be rebuilt or moved (shards affected: {{ $value }})"
          page: docs/alerts/repair-blocked.md

      # Looks back a minute, so that an election of the catalog does not resolve it.
      - alert: autopilot-paused
        expr: max by (cluster) (max_over_time(pontoon_node_autopilot_paused_seconds[1m])) > 3600
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: Automatic repair has been paused for over an hour
          page: docs/alerts/autopilot-paused.md

      # Looks back five minutes, because a new leader of the catalog measures from the start.
      - alert: uneven-shards
        expr: max by (cluster) (max_over_time(pontoon_node_shards_uneven[5m])) > 0
        for: 30m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: "Shards have far more than their share of the data or the load (shards affected: {{ $value }})"
          page: docs/alerts/uneven-shards.md

      # The value is the time left, or 0 if it is not yet valid. A short-lived certificate gets less than 14 days of notice.
      - alert: certificate-ends
        expr: |
          0 * (max by (cluster, instance) (
            pontoon_node_certificate_start_timestamp_seconds or pontoon_proxy_certificate_start_timestamp_seconds
          ) > time())
          or (min by (cluster, instance) (
            pontoon_node_certificate_expiry_timestamp_seconds or pontoon_proxy_certificate_expiry_timestamp_seconds
          ) - time() < 14 * 86400
          unless min by (cluster, instance) (
            pontoon_node_certificate_warning_timestamp_seconds or pontoon_proxy_certificate_warning_timestamp_seconds
          ) > time())
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }}
            {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else if lt $value 0.0 }}has expired{{ else }}is not yet valid{{ end }}
          page: docs/alerts/certificate-ends.md

      # Looks back ten minutes, so that a restart does not reset the three days.
      - alert: upgrade-open
        expr: |
          count by (cluster) (
            count by (cluster, version) (
              last_over_time(pontoon_node_build_info[10m]) or last_over_time(pontoon_proxy_build_info[10m])
            )
          ) > 1
          or
          max by (cluster) (last_over_time(pontoon_node_cluster_level[10m]))
          < min by (cluster) (last_over_time(pontoon_node_release_level[10m]))
        for: 3d
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: An upgrade has been under way for three days
          page: docs/alerts/upgrade-open.md

      # From feature level 9, only a process that was started with --open can be exposed.
      - alert: open-to-all
        expr: count by (cluster) (pontoon_node_exposed == 1 or pontoon_proxy_exposed == 1)
        for: 15m
        labels: { service: pontoon, severity: warning }
        annotations:
          summary: Anyone who can reach the cluster can read and change all data
          page: docs/alerts/open-to-all.md
