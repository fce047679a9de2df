# A Prometheus configuration for three nodes and a balancer, using the addresses in docs/operating/install.md.
# The alerts and the dashboard rely on these job names and the "cluster" label.
# If you already run Prometheus, copy only the rule file and the two jobs, since "global" affects all of your jobs.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: dengine-node # health ports
    static_configs:
      - { targets: ["10.0.0.1:10001"], labels: { cluster: main, instance: n1 } }
      - { targets: ["10.0.0.2:10001"], labels: { cluster: main, instance: n2 } }
      - { targets: ["10.0.0.3:10001"], labels: { cluster: main, instance: n3 } }

  - job_name: dengine-lb # admin ports
    # If the balancer has certificates, its admin port requires HTTPS. Copy certs/ca.crt to the Prometheus host and add:
    # scheme: https
    # tls_config: { ca_file: /etc/prometheus/dengine-ca.crt }
    static_configs:
      - { targets: ["10.0.0.9:8088"], labels: { cluster: main, instance: lb } }
