# An example: one cluster of three nodes and two proxies. Targets are the addresses of `--admin-listen`.
#
# The alerts need a job whose name contains "pontoon", the label `cluster`, all nodes, and a scrape every 30 s or more often.

rule_files:
  - alerts.yml
  - followers.yml

scrape_configs:
  - job_name: pontoon
    scrape_interval: 10s
    static_configs:
      - labels:
          cluster: prod
        targets:
          - 10.0.0.1:9001
          - 10.0.0.2:9001
          - 10.0.0.3:9001
          - 10.0.0.11:9379
          - 10.0.0.12:9379

  # Mirrors, standbys and feeds, if you run any. This job's name must contain "pontoon-followers".
  - job_name: pontoon-followers
    scrape_interval: 10s
    static_configs:
      - labels:
          cluster: prod
        targets:
          - 10.0.0.21:9380
          - 10.1.0.1:9381
