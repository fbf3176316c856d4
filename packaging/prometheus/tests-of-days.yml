# Like tests.yml, for alerts that take days: rules are evaluated less often here.

rule_files:
  - alerts.yml
evaluation_interval: 3h

tests:
  - name: an upgrade is open while releases differ in one cluster, and until its level is raised
    interval: 3h
    input_series:
      - { series: 'pontoon_node_build_info{cluster="mixed", instance="n1", version="0.2.1"}', values: 1x26 }
      - { series: 'pontoon_proxy_build_info{cluster="mixed", instance="p1", version="0.2.0"}', values: 1x25 }
      - { series: 'pontoon_node_cluster_level{cluster="unfinished", instance="n1"}', values: 0x25 1 }
      - { series: 'pontoon_node_release_level{cluster="unfinished", instance="n1"}', values: 1x26 }
      - { series: 'pontoon_node_cluster_level{cluster="in-two-days", instance="n1"}', values: 0x16 1x9 }
      - { series: 'pontoon_node_release_level{cluster="in-two-days", instance="n1"}', values: 1x26 }
      - { series: 'pontoon_node_build_info{cluster="done", instance="n1", version="0.3.0"}', values: 1x26 }
      - { series: 'pontoon_proxy_build_info{cluster="done", instance="p1", version="0.3.0"}', values: 1x26 }
      - { series: 'pontoon_node_cluster_level{cluster="done", instance="n1"}', values: 2x26 }
      - { series: 'pontoon_node_release_level{cluster="done", instance="n1"}', values: 2x26 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 78h }
      - expr: count by (alertname, cluster) (count_over_time(ALERTS{alertstate="firing"}[1w]))
        eval_time: 78h
        exp_samples:
          - { labels: '{alertname="upgrade-open", cluster="mixed"}', value: 1 }
          - { labels: '{alertname="upgrade-open", cluster="unfinished"}', value: 1 }
