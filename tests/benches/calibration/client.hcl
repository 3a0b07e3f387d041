# The configuration of the client agents, both real and simulated. All timings are the defaults.
encrypt = "KwUkjXKkqTkKdSYlqheOcg=="

acl {
  enabled        = true
  default_policy = "deny"
}

tls {
  internal_rpc {
    ca_file                = "consul-agent-ca.pem"
    cert_file              = "dc1-client-consul-0.pem"
    key_file               = "dc1-client-consul-0-key.pem"
    verify_incoming        = true
    verify_outgoing        = true
    verify_server_hostname = true
  }
}
