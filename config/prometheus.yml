# Scrapes every process of a cluster over its HTTP port. Here those of `cargo xtask dev 3`; of one server, 127.0.0.1:4567 is all there is.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: eddyline
    static_configs:
      - targets: ["127.0.0.1:4567", "127.0.0.1:4577"]
        labels: { role: frontend }
      - targets: ["127.0.0.1:4620", "127.0.0.1:4621", "127.0.0.1:4622"]
        labels: { role: meta }
      - targets: ["127.0.0.1:4623", "127.0.0.1:4624", "127.0.0.1:4625"]
        labels: { role: compute }
      - targets: ["127.0.0.1:4626"]
        labels: { role: compactor }
