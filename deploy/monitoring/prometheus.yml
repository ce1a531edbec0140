# Lets Prometheus collect the metrics of a raftkv cluster and watch over it with the rules of alerts.yml.
#
#     prometheus --config.file=deploy/monitoring/prometheus.yml
#
# The job's name has to begin with "raftkv", since the alerts and the dashboard select it so. Give each cluster a job of
# its own: raftkv-orders, raftkv-sessions.
#
# If the cluster has users, scrape the port of MONITORING_LISTEN. The clients' port shows the series of quotas, queues and
# schedules only to a user who may read them.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: raftkv
    static_configs:
      - targets: ["127.0.0.1:50051", "127.0.0.1:50052", "127.0.0.1:50053"] # all members; with MONITORING_LISTEN, that port
