# OpenBao configuration for compose.yaml. The server initializes itself on first start and unseals itself on every start.
# https://openbao.org/docs/configuration/self-init and .../seal/static

ui = true
storage "raft" {
  path    = "/openbao/file"
  node_id = "openbao"
}
listener "tcp" {
  address     = "0.0.0.0:8200"
  tls_disable = true
}
api_addr     = "http://openbao:8200"
cluster_addr = "http://openbao:8201"

seal "static" {
  current_key_id = "1"
  current_key    = "env://SEAL_KEY"
}

# The replicas' token does not expire, because nothing here would renew it.
default_lease_ttl = "87600h"
max_lease_ttl     = "87600h"

initialize "store" {
  request "secrets" {
    operation = "update"
    path      = "sys/mounts/secret"
    data      = { type = "kv", options = { version = "2" } }
  }
}

initialize "replicas" {
  request "policy" {
    operation = "update"
    path      = "sys/policies/acl/cmkms"
    data      = { policy = "path \"secret/data/validator\" { capabilities = [\"create\", \"read\"] }" }
  }
  request "token" {
    operation = "update"
    path      = "auth/token/create-orphan"
    data = {
      id       = { eval_source = "env", eval_type = "string", env_var = "TOKEN", require_present = true }
      policies = ["cmkms"]
    }
  }
}

initialize "page" {
  request "policy" {
    operation = "update"
    path      = "sys/policies/acl/operator"
    data      = { policy = "path \"secret/*\" { capabilities = [\"create\", \"read\", \"update\", \"delete\", \"list\"] }" }
  }
  request "logins" {
    operation = "update"
    path      = "sys/auth/userpass"
    data      = { type = "userpass" }
  }
  request "operator" {
    operation = "update"
    path      = "auth/userpass/users/operator"
    data = {
      password       = { eval_source = "env", eval_type = "string", env_var = "PASSWORD", require_present = true }
      token_policies = ["operator"]
      token_ttl      = "1h"
    }
  }
}
