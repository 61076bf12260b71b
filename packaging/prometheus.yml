# Scrapes the three hosts of docs/start/install.md. docs/operate/monitoring.md has the steps.
rule_files:
  - /usr/share/ashlar/alerts.yml

scrape_configs:
  # The alert rules expect this name.
  - job_name: ashlar
    scrape_interval: 15s
    # Without TLS, delete `scheme` and `tls_config`.
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/ashlar/ca.crt
      cert_file: /etc/prometheus/ashlar/tls.crt
      key_file: /etc/prometheus/ashlar/tls.key
    static_configs:
      # Members.
      - targets: ["10.1.0.11:7180", "10.1.0.12:7180", "10.1.0.13:7180"]
      # Nodes. A host with a node per drive has the ports 7400, 7401 and so on.
      - targets: ["10.1.0.11:7080", "10.1.0.12:7080", "10.1.0.13:7080"]
