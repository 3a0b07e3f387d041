# The agent reads all files in this directory that end in .hcl or .json. `lictor validate /etc/lictor` checks them.
# /usr/share/doc/lictor/docs has all settings (reference/configuration.md) and a secured cluster step by step (guide/first-cluster.md).

data_dir = "/var/lib/lictor"

# On all agents: whom to join, and the key of `lictor keygen`. Without a key, whoever reaches ports 8300 to 8302 controls the cluster.
# retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
# encrypt    = "..."

# On the three servers:
# server           = true
# bootstrap_expect = 3

# For Prometheus:
# telemetry { prometheus_retention_time = "1m" }
