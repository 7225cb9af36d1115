# Prometheus configuration for a Runyard cluster. It needs the cluster's CA certificate and a viewer token in the same
# directory:
#
#     runyard cert ca > runyard-ca.pem
#     runyard user set prometheus --role viewer --all-projects
#     runyard token create user prometheus > runyard-token
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # List all coordinators. Each exports its own metrics, and the leader adds the cluster's: nodes, work, GPUs and allocations.
  - job_name: runyard
    scheme: https
    tls_config: { ca_file: runyard-ca.pem }
    authorization: { credentials_file: runyard-token }
    # For dashboards that use dcgm-exporter's metric names:
    # params: { names: [dcgm] }
    static_configs:
      - targets:
          - "coordinator-1:7443"
          # - "coordinator-2:7443"
          # - "coordinator-3:7443"

  # Agents started with `--metrics IP:PORT`. They can be scraped even when all coordinators are down.
  - job_name: runyard-agents
    static_configs:
      - targets: ["gpu-01:9633"]
