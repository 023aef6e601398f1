# Scrape each node, not a load balancer: every node counts the requests that it has received.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: muster
    # docs/operations/monitoring.md says where both files come from.
    scheme: https
    tls_config: { ca_file: muster-ca.pem }
    authorization: { credentials_file: muster.key }
    static_configs:
      - targets: ["10.0.0.1:8081", "10.0.0.2:8081", "10.0.0.3:8081"]
