# The configuration of the servers, both real and simulated. All timings are the defaults.
encrypt = "KwUkjXKkqTkKdSYlqheOcg=="

acl {
  enabled        = true
  default_policy = "deny"
}

tls {
  internal_rpc {
    ca_file                = "consul-agent-ca.pem"
    cert_file              = "dc1-server-consul-0.pem"
    key_file               = "dc1-server-consul-0-key.pem"
    verify_incoming        = true
    verify_outgoing        = true
    verify_server_hostname = true
  }
}
