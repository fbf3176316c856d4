# `promtool test rules tests.yml`: each alert fires, ends, and is silent while all is well.
#
# `ALERTS` is queried, so an alert that was not expected fails a test too. Series have only the labels that matter. `1x5` is six samples.

rule_files:
  - alerts.yml
evaluation_interval: 10s

tests:
  - name: a restart is silent, a process that stays away is not, and other jobs are not ours
    interval: 10s
    input_series:
      - { series: 'up{job="pontoon", cluster="x", instance="n1"}', values: 1 0x4 1x20 }
      - { series: 'up{job="pontoon", cluster="x", instance="n2"}', values: 1x5 0x9 1x9 }
      - { series: 'up{job="web", cluster="x", instance="w"}', values: 0x25 }
      - { series: 'pontoon_node_catalog_revision{cluster="x", instance="n1"}', values: 7 stale _x4 7x20 }
      - { series: 'pontoon_node_catalog_revision{cluster="x", instance="n2"}', values: 7x5 stale _x9 7x9 }
      - { series: 'pontoon_node_cluster_nodes{cluster="x", instance="n1"}', values: 2x25 }
    promql_expr_test:
      - { expr: &firing 'count by (alertname, cluster, shard, instance) (ALERTS{alertstate="firing"})', eval_time: 110s }
      - { expr: *firing, eval_time: 170s }
    alert_rule_test:
      - alertname: process-gone
        eval_time: 150s
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, cluster: x, instance: n2 }
            exp_annotations: { summary: n2 does not answer, page: docs/alerts/process-gone.md }

  - name: a node that is not a target is reported, though another cluster has one to spare
    interval: 1m
    input_series:
      - { series: 'pontoon_node_catalog_revision{cluster="x", instance="n1"}', values: 7x5 }
      - { series: 'pontoon_node_cluster_nodes{cluster="x", instance="n1"}', values: 2x5 }
      - { series: 'pontoon_node_catalog_revision{cluster="y", instance="m1"}', values: 7x5 }
      - { series: 'pontoon_node_catalog_revision{cluster="y", instance="m2"}', values: 0x5 }
      - { series: 'pontoon_node_cluster_nodes{cluster="y", instance="m1"}', values: 1x5 }
    alert_rule_test:
      - alertname: process-gone
        eval_time: 2m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, cluster: x }
            exp_annotations: { summary: A node that is not among the targets does not answer, page: docs/alerts/process-gone.md }

  - name: a cluster whose nodes have all left the targets is reported
    interval: 1m
    input_series:
      - { series: 'pontoon_node_catalog_revision{cluster="x", instance="n1"}', values: 7 stale }
      - { series: 'pontoon_node_cluster_nodes{cluster="x", instance="n1"}', values: 1 stale }
    alert_rule_test:
      - alertname: process-gone
        eval_time: 10m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, cluster: x }
            exp_annotations: { summary: A node that is not among the targets does not answer, page: docs/alerts/process-gone.md }

  - name: an election is silent, even if every scrape falls into it, and so is one replica that is cut off
    interval: 30s
    input_series:
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="x", instance="n1", shard="a"}', values: 0 800 0 0 }
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="x", instance="n1", shard="b"}', values: 0x3 }
      - { series: 'pontoon_node_votes{cluster="x", instance="n1", shard="b"}', values: 1x3 }
      - { series: 'pontoon_node_stopped{cluster="x", instance="n1", shard="b"}', values: 0x3 }
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="x", instance="n2", shard="b"}', values: 0+30000x3 }
      - { series: 'pontoon_proxy_ready{cluster="x", instance="p1"}', values: 1 1 0 1 }
    promql_expr_test:
      - { expr: &ever 'count by (alertname, cluster, shard, instance) (count_over_time(ALERTS{alertstate="firing"}[1w]))', eval_time: 90s }

  - name: a shard without a leader is reported once, whatever a learner or another cluster believes
    interval: 10s
    input_series:
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="x", instance="n1", shard="a"}', values: 0+10000x5 0x5 }
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="x", instance="n1", shard="catalog"}', values: 0+10000x5 0x5 }
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="x", instance="n4", shard="a"}', values: 0x11 }
      - { series: 'pontoon_node_votes{cluster="x", instance="n4", shard="a"}', values: 0x11 }
      - { series: 'pontoon_node_stopped{cluster="x", instance="n4", shard="a"}', values: 0x11 }
      - { series: 'pontoon_proxy_ready{cluster="x", instance="p1"}', values: 1 0x4 1x5 }
      - { series: 'pontoon_node_leaderless_milliseconds{cluster="y", instance="m1", shard="a"}', values: 0x11 }
      - { series: 'pontoon_node_votes{cluster="y", instance="m1", shard="a"}', values: 1x11 }
      - { series: 'pontoon_node_stopped{cluster="y", instance="m1", shard="a"}', values: 0x11 }
    promql_expr_test:
      - { expr: *firing, eval_time: 60s }
    alert_rule_test:
      - alertname: shard-without-leader
        eval_time: 40s
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, cluster: x, shard: a }
            exp_annotations: { summary: Shard a has no leader, page: &leader docs/alerts/shard-without-leader.md }
          - exp_labels: { service: pontoon, severity: critical, cluster: x, shard: catalog }
            exp_annotations: { summary: "The catalog has no leader: the cluster cannot be changed", page: *leader }

  - name: a proxy reports where no node does, as in front of Redis servers
    interval: 10s
    input_series:
      - { series: 'pontoon_proxy_ready{cluster="x", instance="p1"}', values: 1 0 0 1 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30s }
    alert_rule_test:
      - alertname: shard-without-leader
        eval_time: 20s
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, cluster: x, instance: p1 }
            exp_annotations: { summary: Proxy p1 reaches no leader of some shard, page: *leader }

  - name: a shard is lost when all its replicas are empty, not while one with data leaves or is away
    interval: 1m
    input_series:
      - { series: 'pontoon_node_awaits_state{cluster="x", instance="n1", shard="a"}', values: 1x3 }
      - { series: 'pontoon_node_replicas{cluster="x", instance="n1", shard="a"}', values: 1x3 }
      - { series: 'pontoon_node_awaits_state{cluster="x", instance="n1", shard="b"}', values: 1x3 }
      - { series: 'pontoon_node_replicas{cluster="x", instance="n1", shard="b"}', values: 2x3 }
      - { series: 'pontoon_node_awaits_state{cluster="y", instance="m1", shard="b"}', values: 1x3 }
      - { series: 'pontoon_node_replicas{cluster="y", instance="m1", shard="b"}', values: 2x3 }
      - { series: 'pontoon_node_awaits_state{cluster="y", instance="m1", shard="removed"}', values: 0x3 }
      - { series: 'pontoon_node_replicas{cluster="y", instance="m1", shard="removed"}', values: 0x3 }
    promql_expr_test:
      - expr: *ever
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="shard-lost", cluster="x", shard="a"}', value: 1 }

  - name: failures count if they are the cluster's, many, and last
    interval: 30s
    input_series:
      - { series: 'pontoon_proxy_client_requests_total{cluster="x"}', values: 0+1000x20 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="x", code="TIMEOUT"}', values: 0+4x10 40x9 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="x", code="UNAVAILABLE"}', values: 0+3x10 30x9 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="x", code="OOM"}', values: 0+2x10 20x9 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="x", code="MISCONF"}', values: 0+2x10 20x9 }
      - { series: 'pontoon_proxy_client_requests_total{cluster="mistakes"}', values: 0+1000x20 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="mistakes", code="WRONGTYPE"}', values: 0+500x20 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="mistakes", code="TIMEOUT"}', values: 0+9x20 }
      - { series: 'pontoon_proxy_client_requests_total{cluster="burst"}', values: 0+1000x20 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="burst", code="TIMEOUT"}', values: 0x3 900x16 }
      - { series: 'pontoon_proxy_client_requests_total{cluster="idle"}', values: 50x20 }
      - { series: 'pontoon_proxy_error_replies_total{cluster="idle", code="TIMEOUT"}', values: 50x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 7m }
      - expr: *ever
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="requests-fail", cluster="x"}', value: 1 }

  - name: replicas differ in three ways, and not because a comparison was incomplete or a node restarted
    interval: 1m
    input_series:
      - { series: 'pontoon_node_last_verification{cluster="x", shard="a"}', values: 0 2x9 1x19 }
      - { series: 'pontoon_node_stopped{cluster="x", shard="b"}', values: 0 1x9 0x19 }
      - { series: 'pontoon_node_script_divergences_total{cluster="x", shard="c"}', values: 0 1x29 }
      - { series: 'pontoon_node_last_verification{cluster="x", shard="d"}', values: 0 1 3x28 }
      - { series: 'pontoon_node_script_divergences_total{cluster="x", shard="d"}', values: 1 1 0x28 }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m }
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="replicas-differ", cluster="x", shard="a"}', value: 1 }
          - { labels: '{alertname="replicas-differ", cluster="x", shard="b"}', value: 1 }
          - { labels: '{alertname="replicas-differ", cluster="x", shard="c"}', value: 1 }

  - name: one failure is left with two of three and three of five, also through a change of leaders
    interval: 30s
    input_series:
      - { series: 'pontoon_node_voters_in_step{cluster="x", instance="n1", shard="2-of-3"}', values: 2x19 0x30 }
      - { series: 'pontoon_node_voters{cluster="x", instance="n1", shard="2-of-3"}', values: 3x19 0x30 }
      - { series: 'pontoon_node_voters_in_step{cluster="x", instance="n2", shard="2-of-3"}', values: 0x20 2x14 3x14 }
      - { series: 'pontoon_node_voters{cluster="x", instance="n2", shard="2-of-3"}', values: 0x20 3x29 }
      - { series: 'pontoon_node_replicas_wanted{cluster="x", shard="2-of-3"}', values: 3x50 }
      - { series: 'pontoon_node_voters_in_step{cluster="x", shard="3-of-5"}', values: 3x35 5x14 }
      - { series: 'pontoon_node_voters{cluster="x", shard="3-of-5"}', values: 5x50 }
      - { series: 'pontoon_node_replicas_wanted{cluster="x", shard="3-of-5"}', values: 5x50 }
      - { series: 'pontoon_node_voters_in_step{cluster="x", shard="4-of-5"}', values: 4x50 }
      - { series: 'pontoon_node_voters{cluster="x", shard="4-of-5"}', values: 5x50 }
      - { series: 'pontoon_node_replicas_wanted{cluster="x", shard="4-of-5"}', values: 5x50 }
      - { series: 'pontoon_node_voters_in_step{cluster="x", shard="1-of-1"}', values: 1x50 }
      - { series: 'pontoon_node_voters{cluster="x", shard="1-of-1"}', values: 1x50 }
      - { series: 'pontoon_node_replicas_wanted{cluster="x", shard="1-of-1"}', values: 1x50 }
      - { series: 'pontoon_node_voters_in_step{cluster="x", shard="restart"}', values: 3 2x20 3x28 }
      - { series: 'pontoon_node_voters{cluster="x", shard="restart"}', values: 3x50 }
      - { series: 'pontoon_node_replicas_wanted{cluster="x", shard="restart"}', values: 3x50 }
      - { series: 'pontoon_node_voters_in_step{cluster="x", shard="no-leader"}', values: 0x50 }
      - { series: 'pontoon_node_voters{cluster="x", shard="no-leader"}', values: 0x50 }
      - { series: 'pontoon_node_replicas_wanted{cluster="x", shard="no-leader"}', values: 3x50 }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m }
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="one-failure-left", cluster="x", shard="2-of-3"}', value: 1 }
          - { labels: '{alertname="one-failure-left", cluster="x", shard="3-of-5"}', value: 1 }

  - name: replies are slow if 1% of them are, unless they block or the spike is brief
    interval: 30s
    input_series:
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="x", class="write", le="0.1"}', values: 0+980x20 20600+1000x9 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="x", class="write", le="0.25"}', values: 0+1000x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="x", class="write", le="+Inf"}', values: 0+1000x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="y", class="read", le="0.1"}', values: 0+995x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="y", class="read", le="0.25"}', values: 0+1000x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="y", class="read", le="+Inf"}', values: 0+1000x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="y", class="blocking", le="0.1"}', values: 0x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="y", class="blocking", le="0.25"}', values: 0x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="y", class="blocking", le="+Inf"}', values: 0+500x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="idle", class="read", le="0.1"}', values: 0x30 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="idle", class="read", le="0.25"}', values: 0 1x29 }
      - { series: 'pontoon_proxy_request_duration_seconds_bucket{cluster="idle", class="read", le="+Inf"}', values: 0 1x29 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - expr: *ever
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="slow-answers", cluster="x"}', value: 1 }

  - name: a shard is limited by one CPU or stalls, but not briefly
    interval: 30s
    input_series:
      - { series: 'pontoon_node_cpu_limited{cluster="x", instance="n1", shard="a"}', values: 0 1x12 0x6 }
      - { series: 'pontoon_node_cpu_limited{cluster="x", instance="n1", shard="b"}', values: 0 1x4 0x14 }
      - { series: 'pontoon_node_stalled_milliseconds{cluster="x", instance="n1", shard="a"}', values: 0 3000 0x18 }
      - { series: 'pontoon_node_stalled_milliseconds{cluster="x", instance="n1", shard="b"}', values: 0 3000+30000x4 0x14 }
    promql_expr_test:
      - { expr: *firing, eval_time: 8m }
      - expr: *ever
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="cpu-limit", cluster="x", instance="n1", shard="a"}', value: 1 }
          - { labels: '{alertname="shard-stalls", cluster="x", instance="n1", shard="b"}', value: 1 }

  - name: a disk is slow or hangs, but not for one sync
    interval: 30s
    input_series:
      - { series: 'pontoon_node_log_sync_seconds_sum{cluster="x", instance="slow"}', values: 0+11x10 111+1x9 }
      - { series: 'pontoon_node_log_sync_seconds_count{cluster="x", instance="slow"}', values: 0+100x20 }
      - { series: 'pontoon_node_disk_hangs{cluster="x", instance="hangs"}', values: 0 1x9 0x9 }
      - { series: 'pontoon_node_log_sync_seconds_sum{cluster="x", instance="well"}', values: 0+9x20 }
      - { series: 'pontoon_node_log_sync_seconds_count{cluster="x", instance="well"}', values: 0+100x20 }
      - { series: 'pontoon_node_log_sync_seconds_sum{cluster="x", instance="once"}', values: 0 0 3x18 }
      - { series: 'pontoon_node_log_sync_seconds_count{cluster="x", instance="once"}', values: 0 0 1x18 }
      - { series: 'pontoon_node_disk_hangs{cluster="x", instance="once"}', values: 0 1 0x18 }
    promql_expr_test:
      - { expr: *firing, eval_time: 8m }
      - expr: *ever
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="slow-disk", cluster="x", instance="slow"}', value: 1 }
          - { labels: '{alertname="slow-disk", cluster="x", instance="hangs"}', value: 1 }

  - name: disks and memory fill up, unless it is slow, over, new, without a limit, or evicted
    interval: 5m
    input_series:
      - { series: 'pontoon_node_disk_is_full{cluster="x", instance="full"}', values: 0x12 1x3 0 }
      - { series: 'pontoon_node_disk_free_bytes{cluster="x", instance="fills"}', values: 3000-10x17 }
      - { series: 'pontoon_node_disk_wanted_bytes{cluster="x", instance="fills"}', values: 500x17 }
      - { series: 'pontoon_node_disk_free_bytes{cluster="x", instance="slowly"}', values: 3000-5x17 }
      - { series: 'pontoon_node_disk_wanted_bytes{cluster="x", instance="slowly"}', values: 500x17 }
      - { series: 'pontoon_node_disk_free_bytes{cluster="x", instance="import"}', values: 3000 1000x16 }
      - { series: 'pontoon_node_disk_wanted_bytes{cluster="x", instance="import"}', values: 500x17 }
      - { series: 'pontoon_node_memory_is_full{cluster="x", instance="full"}', values: 0x12 1x3 0 }
      - { series: 'pontoon_node_memory_used_bytes{cluster="x", instance="fills"}', values: 0+10x17 }
      - { series: 'pontoon_node_memory_limit_bytes{cluster="x", instance="fills"}', values: 2500x17 }
      - { series: 'pontoon_node_memory_used_bytes{cluster="x", instance="slowly"}', values: 0+5x17 }
      - { series: 'pontoon_node_memory_limit_bytes{cluster="x", instance="slowly"}', values: 2500x17 }
      - { series: 'pontoon_node_memory_used_bytes{cluster="x", instance="import"}', values: 0 2000x16 }
      - { series: 'pontoon_node_memory_limit_bytes{cluster="x", instance="import"}', values: 2500x17 }
      - { series: 'pontoon_node_memory_used_bytes{cluster="x", instance="unlimited"}', values: 0+10x17 }
      - { series: 'pontoon_node_memory_limit_bytes{cluster="x", instance="unlimited"}', values: 0x17 }
      - { series: 'pontoon_node_memory_used_bytes{cluster="x", instance="cache"}', values: 0+10x17 }
      - { series: 'pontoon_node_memory_limit_bytes{cluster="x", instance="cache"}', values: 2500x17 }
      - { series: 'pontoon_node_memory_evicts{cluster="x", instance="cache"}', values: 1x17 }
    promql_expr_test:
      - { expr: *ever, eval_time: 59m }
      - { expr: 'ALERTS{instance="full"}', eval_time: 86m }
      - expr: *ever
        eval_time: 85m
        exp_samples:
          - { labels: '{alertname="disk-fills", cluster="x", instance="full"}', value: 1 }
          - { labels: '{alertname="disk-fills", cluster="x", instance="fills"}', value: 1 }
          - { labels: '{alertname="memory-fills", cluster="x", instance="full"}', value: 1 }
          - { labels: '{alertname="memory-fills", cluster="x", instance="fills"}', value: 1 }

  - name: a growing log is no filling disk, unless other files grow faster or the disk is full
    interval: 5m
    input_series:
      - { series: 'pontoon_node_disk_free_bytes{cluster="x", instance="log"}', values: 3000-20x14 }
      - { series: 'pontoon_node_disk_wanted_bytes{cluster="x", instance="log"}', values: 500x14 }
      - { series: 'pontoon_node_log_excess_bytes{cluster="x", instance="log"}', values: 0+15x14 }
      - { series: 'pontoon_node_disk_free_bytes{cluster="x", instance="data"}', values: 3000-20x14 }
      - { series: 'pontoon_node_disk_wanted_bytes{cluster="x", instance="data"}', values: 500x14 }
      - { series: 'pontoon_node_log_excess_bytes{cluster="x", instance="data"}', values: 0+5x14 }
      - { series: 'pontoon_node_disk_is_full{cluster="x", instance="full"}', values: 0x11 1x2 }
      - { series: 'pontoon_node_disk_free_bytes{cluster="x", instance="full"}', values: 730-20x14 }
      - { series: 'pontoon_node_log_excess_bytes{cluster="x", instance="full"}', values: 0+15x14 }
    promql_expr_test:
      - expr: *ever
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="disk-fills", cluster="x", instance="data"}', value: 1 }
          - { labels: '{alertname="disk-fills", cluster="x", instance="full"}', value: 1 }

  - name: with `disk`, the size of the data counts and full memory does not
    interval: 5m
    input_series:
      - { series: 'pontoon_node_memory_used_bytes{cluster="x", instance="warms"}', values: 0+10x17 }
      - { series: 'pontoon_node_memory_limit_bytes{cluster="x", instance="warms"}', values: 200x17 }
      - { series: 'pontoon_node_data_used_bytes{cluster="x", instance="warms"}', values: 2000x17 }
      - { series: 'pontoon_node_data_limit_bytes{cluster="x", instance="warms"}', values: 2500x17 }
      - { series: 'pontoon_node_data_used_bytes{cluster="x", instance="fills"}', values: 0+10x17 }
      - { series: 'pontoon_node_data_limit_bytes{cluster="x", instance="fills"}', values: 2500x17 }
      - { series: 'pontoon_node_data_used_bytes{cluster="x", instance="cache"}', values: 0+10x17 }
      - { series: 'pontoon_node_data_limit_bytes{cluster="x", instance="cache"}', values: 2500x17 }
      - { series: 'pontoon_node_memory_evicts{cluster="x", instance="cache"}', values: 1x17 }
      - { series: 'pontoon_node_data_used_bytes{cluster="x", instance="no-disk"}', values: 0+10x17 }
      - { series: 'pontoon_node_data_limit_bytes{cluster="x", instance="no-disk"}', values: 0x17 }
    promql_expr_test:
      - expr: *ever
        eval_time: 85m
        exp_samples:
          - { labels: '{alertname="memory-fills", cluster="x", instance="fills"}', value: 1 }

  - name: a database near its quota in any shard is reported once, also while a replica is gone, until it shrinks or the quota rises
    interval: 1m
    input_series:
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n1", shard="a", database="1"}', values: 0 900x2 stale }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n1", shard="a", database="1"}', values: 1000x3 stale }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n2", shard="a", database="1"}', values: 0 900x8 100x2 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n2", shard="a", database="1"}', values: 1000x12 }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n3", shard="a", database="1"}', values: 0 900x8 100x2 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n3", shard="a", database="1"}', values: 1000x12 }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n1", shard="a", database="2"}', values: 0 260x11 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n1", shard="a", database="2"}', values: 250x9 500x2 }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n1", shard="b", database="2"}', values: 10x12 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n1", shard="b", database="2"}', values: 750x9 1500x2 }
    promql_expr_test:
      - { expr: *ever, eval_time: 330s }
      - { expr: ALERTS, eval_time: 11m }
    alert_rule_test:
      - alertname: quota-fills
        eval_time: 7m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x, database: "1" }
            exp_annotations:
              summary: Database 1 uses 90% of its quota in its fullest shard
              page: docs/alerts/quota-fills.md
          - exp_labels: { service: pontoon, severity: warning, cluster: x, database: "2" }
            exp_annotations:
              summary: Database 2 uses 104% of its quota in its fullest shard
              page: docs/alerts/quota-fills.md

  - name: a database is silent below 90% of its quota, after a short peak, without a quota, or if only another cluster has one
    interval: 1m
    input_series:
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n1", shard="a", database="0"}', values: 9000x12 }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n1", shard="a", database="1"}', values: 899x12 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n1", shard="a", database="1"}', values: 1000x12 }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n2", shard="a", database="1"}', values: 899x12 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n2", shard="a", database="1"}', values: 1000x12 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n1", shard="b", database="1"}', values: 1000x12 }
      - { series: 'pontoon_shard_database_bytes{cluster="x", instance="n1", shard="a", database="2"}', values: 0 1000x3 0x7 }
      - { series: 'pontoon_shard_database_allowance_bytes{cluster="x", instance="n1", shard="a", database="2"}', values: 1000x12 }
      - { series: 'pontoon_shard_database_bytes{cluster="y", instance="n1", shard="a", database="1"}', values: 9000x12 }
    promql_expr_test:
      - { expr: *ever, eval_time: 12m }

  - name: stores are damaged, behind or thrashing, but not after a short wait or with a disk that keeps up
    interval: 30s
    input_series:
      - { series: 'pontoon_node_store_is_damaged{cluster="x", instance="n1", shard="a"}', values: 0 1x9 0x50 }
      - { series: 'pontoon_node_store_damages_total{cluster="x", instance="n1", shard="rebuilt"}', values: 0 1x60 }
      - { series: 'pontoon_node_store_damages_total{cluster="x", instance="restarted", shard="a"}', values: 1 1 0x60 }
      - { series: 'pontoon_node_store_is_behind{cluster="x", instance="n1", shard="a"}', values: 1x30 0x30 }
      - { series: 'pontoon_node_store_is_behind{cluster="x", instance="burst", shard="a"}', values: 0x10 1x3 0x46 }
      - { series: 'pontoon_node_store_misses_total{cluster="x", instance="n1", shard="a"}', values: 0+900x30 27000x30 }
      - { series: 'pontoon_node_store_hits_total{cluster="x", instance="n1", shard="a"}', values: 0+100x60 }
      - { series: 'pontoon_node_store_fetch_microseconds_total{cluster="x", instance="n1", shard="a"}', values: 0+150000000x60 }
      - { series: 'pontoon_node_store_misses_total{cluster="x", instance="keeps-up", shard="a"}', values: 0+900x60 }
      - { series: 'pontoon_node_store_hits_total{cluster="x", instance="keeps-up", shard="a"}', values: 0x60 }
      - { series: 'pontoon_node_store_fetch_microseconds_total{cluster="x", instance="keeps-up", shard="a"}', values: 0+90000x60 }
      - { series: 'pontoon_node_store_filter_bytes{cluster="x", instance="n1", shard="a"}', values: 40x30 10x30 }
      - { series: 'pontoon_node_store_filter_bytes{cluster="x", instance="n1", shard="b"}', values: 40x60 }
      - { series: 'pontoon_node_store_cache_bytes{cluster="x", instance="n1", shard="a"}', values: 100x60 }
      - { series: 'pontoon_node_store_cache_bytes{cluster="x", instance="n1", shard="b"}', values: 100x60 }
    promql_expr_test:
      - { expr: *firing, eval_time: 25m }
      - expr: *ever
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="store-damaged", cluster="x", instance="n1", shard="a"}', value: 1 }
          - { labels: '{alertname="store-damaged", cluster="x", instance="n1", shard="rebuilt"}', value: 1 }
          - { labels: '{alertname="store-behind", cluster="x", instance="n1"}', value: 1 }
          - { labels: '{alertname="thrashing", cluster="x", instance="n1"}', value: 1 }
          - { labels: '{alertname="cache-small", cluster="x", instance="n1"}', value: 1 }

  - name: missing files are reported at once
    interval: 30s
    input_series:
      - { series: 'pontoon_node_files_are_gone{cluster="x", instance="n1"}', values: 0x10 1 0x10 }
      - { series: 'pontoon_node_files_are_gone{cluster="x", instance="n2"}', values: 0x22 }
    promql_expr_test:
      - expr: *ever
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="files-gone", cluster="x", instance="n1"}', value: 1 }

  - name: an index that lacks memory or has failed is one alert for its node, unless it recovers soon
    interval: 30s
    input_series:
      - { series: 'pontoon_node_index_deferred{cluster="x", instance="full", shard="a"}', values: 7x20 0x20 }
      - { series: 'pontoon_node_index_deferred{cluster="x", instance="full", shard="b"}', values: 3x20 0x20 }
      - { series: 'pontoon_node_indexes_failed{cluster="x", instance="full", shard="a"}', values: 0x40 }
      - { series: 'pontoon_node_index_deferred{cluster="x", instance="failed", shard="a"}', values: 0x40 }
      - { series: 'pontoon_node_indexes_failed{cluster="x", instance="failed", shard="a"}', values: 1x20 0x20 }
      - { series: 'pontoon_node_index_deferred{cluster="x", instance="brief", shard="a"}', values: 7x6 0x34 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m }
      - { expr: *firing, eval_time: 15m }
      - expr: *ever
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="index-incomplete", cluster="x", instance="full"}', value: 1 }
          - { labels: '{alertname="index-incomplete", cluster="x", instance="failed"}', value: 1 }

  - name: a poison entry is reported at once, and as one alert until it is gone
    interval: 30s
    input_series:
      - { series: 'pontoon_node_poison_index{cluster="x", instance="n1", shard="b", entry="2:1207.0", command="ZADD"}', values: _ 1207x49 stale }
      - { series: 'pontoon_node_poison_index{cluster="x", instance="n2", shard="b", entry="2:1207.0", command="ZADD"}', values: _ _ 1207x48 stale }
      - { series: 'pontoon_node_poison_entries_total{cluster="x", instance="n1", shard="b"}', values: 0 1x49 0x9 }
      - { series: 'pontoon_node_sealed{cluster="x", instance="n1", shard="b"}', values: 0x24 1x25 0x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 20s }
      - { expr: *firing, eval_time: 26m }
      - expr: *ever
        eval_time: 26m
        exp_samples:
          - { labels: '{alertname="poison-entry", cluster="x", shard="b"}', value: 1 }
    alert_rule_test:
      - alertname: poison-entry
        eval_time: 30s
        exp_alerts: &poisoned
          - exp_labels: { service: pontoon, severity: critical, cluster: x, shard: b, entry: "2:1207.0", command: ZADD }
            exp_annotations: { summary: A replica of shard b could not apply entry 2:1207.0 (ZADD), page: docs/alerts/poison-entry.md }
      - { alertname: poison-entry, eval_time: 24m, exp_alerts: *poisoned }

  - name: a replica that was repaired after a panic is reported once, whether or not a scrape saw its entry
    interval: 30s
    input_series:
      - { series: 'pontoon_node_poison_entries_total{cluster="x", instance="n1", shard="unseen"}', values: 0 1x40 }
      - { series: 'pontoon_node_poison_entries_total{cluster="x", instance="n1", shard="seen"}', values: 0 1x40 }
      - { series: 'pontoon_node_poison_index{cluster="x", instance="n1", shard="seen", entry="3:9.1"}', values: _ 9 stale }
      - { series: 'pontoon_node_poison_entries_total{cluster="x", instance="n1", shard="restarted"}', values: 1 1 0x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 17m }
      - expr: *ever
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="poison-entry", cluster="x", shard="unseen"}', value: 1 }
          - { labels: '{alertname="poison-entry", cluster="x", shard="seen"}', value: 1 }
    alert_rule_test:
      - alertname: poison-entry
        eval_time: 10m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: critical, cluster: x, shard: seen, entry: "3:9.1" }
            exp_annotations: { summary: A replica of shard seen could not apply entry 3:9.1, page: docs/alerts/poison-entry.md }
          - exp_labels: { service: pontoon, severity: critical, cluster: x, shard: unseen }
            exp_annotations:
              summary: A replica of shard unseen could not apply an entry, or is sealed by an unfinished recovery or a revert
              page: docs/alerts/poison-entry.md

  - name: a seal that lasts is reported, and that of a recovery which finishes is not
    interval: 30s
    input_series:
      - { series: 'pontoon_node_sealed{cluster="x", instance="n1", shard="left"}', values: 0 1x29 0x9 }
      - { series: 'pontoon_node_sealed{cluster="x", instance="n2", shard="left"}', values: 0 1x29 0x9 }
      - { series: 'pontoon_node_sealed{cluster="x", instance="n1", shard="replaced"}', values: 0 1x9 0x29 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 16m }
      - expr: *ever
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="poison-entry", cluster="x", shard="left"}', value: 1 }

  - name: lasting conditions are reported, and transient ones are not
    interval: 30s
    input_series:
      - { series: 'pontoon_node_writes_out_of_memory_total{cluster="x", instance="n1"}', values: 0+5x35 175x14 }
      - { series: 'pontoon_node_writes_out_of_memory_total{cluster="x", instance="n2"}', values: 0 5x49 }
      - { series: 'pontoon_node_clock_off_milliseconds{cluster="x", instance="n1"}', values: 1100x35 3x14 }
      - { series: 'pontoon_node_clock_off_milliseconds{cluster="x", instance="n2"}', values: 9000x4 900x45 }
      - { series: 'pontoon_node_config_refused{cluster="x", instance="n1"}', values: 1x35 0x14 }
      - { series: 'pontoon_node_config_refused{cluster="x", instance="n2"}', values: 1x20 0x29 }
      - { series: 'pontoon_node_key_files_refused{cluster="x", instance="n3"}', values: 1x35 0x14 }
      - { series: 'pontoon_proxy_config_refused{cluster="x", instance="p1"}', values: 1x35 0x14 }
      - { series: 'pontoon_proxy_key_files_refused{cluster="x", instance="p2"}', values: 1x35 0x14 }
      - { series: 'pontoon_node_exposed{cluster="x", instance="n1"}', values: 1x35 0x14 }
      - { series: 'pontoon_proxy_exposed{cluster="y", instance="p1"}', values: 1x35 0x14 }
      - { series: 'pontoon_proxy_exposed{cluster="loopback", instance="p1"}', values: 0x50 }
      - { series: 'pontoon_proxy_open{cluster="loopback", instance="p1"}', values: 1x50 }
    promql_expr_test:
      - { expr: *firing, eval_time: 22m }
      - expr: *ever
        eval_time: 22m
        exp_samples:
          - { labels: '{alertname="memory-fills", cluster="x", instance="n1"}', value: 1 }
          - { labels: '{alertname="clock-off", cluster="x", instance="n1"}', value: 1 }
          - { labels: '{alertname="file-refused", cluster="x", instance="n1"}', value: 1 }
          - { labels: '{alertname="file-refused", cluster="x", instance="n3"}', value: 1 }
          - { labels: '{alertname="file-refused", cluster="x", instance="p1"}', value: 1 }
          - { labels: '{alertname="file-refused", cluster="x", instance="p2"}', value: 1 }
          - { labels: '{alertname="open-to-all", cluster="x"}', value: 1 }
          - { labels: '{alertname="open-to-all", cluster="y"}', value: 1 }

  - name: a backup fails through a restart of all nodes until it is retired, and one node that misses it is no alarm
    interval: 1m
    input_series:
      - { series: 'pontoon_node_backups_continuous{cluster="x", instance="n1"}', values: 1x2 stale 1x4 0x5 }
      - { series: 'pontoon_node_backups_failing{cluster="x", instance="n1"}', values: 0 1 1 stale 1x4 0x5 }
      - { series: 'pontoon_node_backups_continuous{cluster="x", instance="new"}', values: 0x14 }
      - { series: 'pontoon_node_backups_failing{cluster="x", instance="new"}', values: 0x14 }
      - { series: 'pontoon_node_backups_continuous{cluster="y", instance="m1"}', values: 1x14 }
      - { series: 'pontoon_node_backups_failing{cluster="y", instance="m1"}', values: 1x14 }
      - { series: 'pontoon_node_backups_continuous{cluster="y", instance="m2"}', values: 1x14 }
      - { series: 'pontoon_node_backups_failing{cluster="y", instance="m2"}', values: 0x14 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="backup-fails", cluster="x"}', value: 1 }
      - { expr: *firing, eval_time: 10m }

  - name: moves are stalled while none of a shard's slots moves, regardless of leader changes and other moves
    interval: 30s
    input_series:
      - { series: 'pontoon_node_move_slots_left{cluster="x", instance="n1", shard="a"}', values: 90x9 0x20 }
      - { series: 'pontoon_node_move_slots_left{cluster="x", instance="n2", shard="a"}', values: 0x10 90x13 80-10x5 }
      - { series: 'pontoon_node_moved_slots_total{cluster="x", instance="n2", shard="a"}', values: 0x24 10+10x5 }
      - { series: 'pontoon_node_move_slots_left{cluster="y", instance="m1", shard="a"}', values: 90-1x30 }
      - { series: 'pontoon_node_moved_slots_total{cluster="y", instance="m1", shard="a"}', values: 0+1x30 }
      - { series: 'pontoon_node_move_slots_left{cluster="y", instance="m1", shard="b"}', values: 0x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - expr: *ever
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="moves-stand", cluster="x", shard="a"}', value: 1 }

  - name: a repair that is blocked for ten minutes is reported until it starts, and one that is blocked for three is not
    interval: 1m
    input_series:
      - { series: 'pontoon_node_autopilot_repairs_blocked{cluster="x", instance="n1"}', values: 0 4x9 0x2 }
      - { series: 'pontoon_node_autopilot_repairs_blocked{cluster="x", instance="n2"}', values: 0x13 }
      - { series: 'pontoon_node_autopilot_repairs_blocked{cluster="y", instance="m1"}', values: 0 2x2 0x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 12m }
    alert_rule_test:
      - alertname: repair-blocked
        eval_time: 7m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x }
            exp_annotations:
              summary: "Replicas cannot be rebuilt or moved (shards affected: 4)"
              page: docs/alerts/repair-blocked.md

  - name: a pause is reported from its second hour until it ends, also during an election of the catalog
    interval: 30s
    input_series:
      - { series: 'pontoon_node_autopilot_paused_seconds{cluster="x", instance="n1"}', values: 3540+30x4 0x9 }
      - { series: 'pontoon_node_autopilot_paused_seconds{cluster="x", instance="n2"}', values: 0x5 3720+30x2 0x5 }
    promql_expr_test:
      - { expr: *firing, eval_time: 60s }
      - { expr: *firing, eval_time: 6m }
    alert_rule_test:
      - alertname: autopilot-paused
        eval_time: 160s
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x }
            exp_annotations: { summary: Automatic repair has been paused for over an hour, page: docs/alerts/autopilot-paused.md }

  - name: a lasting suspect is reported, also if the catalog has had an election, and a brief one is not
    interval: 30s
    input_series:
      - { series: 'pontoon_node_balance_suspects{cluster="x", instance="n1"}', values: 1x4 0x20 }
      - { series: 'pontoon_node_balance_suspects{cluster="x", instance="n2"}', values: 0x5 1x9 0x9 }
      - { series: 'pontoon_node_balance_suspects{cluster="y", instance="m1"}', values: 0 1x5 0x18 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m }
      - { expr: *firing, eval_time: 10m }
    alert_rule_test:
      - alertname: suspect-node
        eval_time: 6m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x }
            exp_annotations:
              summary: "A node runs, but cannot serve well (nodes affected: 1)"
              page: docs/alerts/suspect-node.md

  - name: uneven shards are reported after half an hour, also if the catalog has had an election
    interval: 1m
    input_series:
      - { series: 'pontoon_node_shards_uneven{cluster="x", instance="n1"}', values: 2x15 0x40 }
      - { series: 'pontoon_node_shards_uneven{cluster="x", instance="n2"}', values: 0x18 2x20 0x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 25m }
      - { expr: *firing, eval_time: 50m }
    alert_rule_test:
      - alertname: uneven-shards
        eval_time: 35m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x }
            exp_annotations:
              summary: "Shards have far more than their share of the data or the load (shards affected: 2)"
              page: docs/alerts/uneven-shards.md

  - name: certificates expire in 13 days, in 15, and now, until they are renewed
    interval: 1m
    input_series:
      - { series: 'pontoon_proxy_certificate_expiry_timestamp_seconds{cluster="x", instance="p1"}', values: 1123260x1 9000000 }
      - { series: 'pontoon_proxy_certificate_expiry_timestamp_seconds{cluster="x", instance="p2"}', values: 1296060x2 }
      - { series: 'pontoon_node_certificate_expiry_timestamp_seconds{cluster="x", instance="n1"}', values: 1x1 9000000 }
    promql_expr_test:
      - { expr: *firing, eval_time: 2m }
    alert_rule_test:
      - alertname: certificate-ends
        eval_time: 1m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x, instance: p1 }
            exp_annotations: { summary: The certificate of p1 expires in 13d 0h 0m 0s, page: &ends docs/alerts/certificate-ends.md }
          - exp_labels: { service: pontoon, severity: warning, cluster: x, instance: n1 }
            exp_annotations: { summary: The certificate of n1 has expired, page: *ends }

  - name: a certificate for a week is new, one is in its last day, and one is not yet valid
    interval: 1m
    input_series:
      - { series: 'pontoon_proxy_certificate_expiry_timestamp_seconds{cluster="x", instance="p1"}', values: 604800x1 }
      - { series: 'pontoon_proxy_certificate_warning_timestamp_seconds{cluster="x", instance="p1"}', values: 453600x1 }
      - { series: 'pontoon_proxy_certificate_expiry_timestamp_seconds{cluster="x", instance="p2"}', values: 86460x1 }
      - { series: 'pontoon_proxy_certificate_warning_timestamp_seconds{cluster="x", instance="p2"}', values: 1x1 }
      - { series: 'pontoon_node_certificate_expiry_timestamp_seconds{cluster="x", instance="n1"}', values: 9000000x1 }
      - { series: 'pontoon_node_certificate_start_timestamp_seconds{cluster="x", instance="n1"}', values: 3600x1 }
    alert_rule_test:
      - alertname: certificate-ends
        eval_time: 1m
        exp_alerts:
          - exp_labels: { service: pontoon, severity: warning, cluster: x, instance: p2 }
            exp_annotations: { summary: The certificate of p2 expires in 1d 0h 0m 0s, page: *ends }
          - exp_labels: { service: pontoon, severity: warning, cluster: x, instance: n1 }
            exp_annotations: { summary: The certificate of n1 is not yet valid, page: *ends }
