disable_mlock = true
api_addr      = "http://{ip}:8200"

storage "consul" {
  address = "{addr}"
}

listener "tcp" {
  address     = "{ip}:8200"
  tls_disable = true
}
