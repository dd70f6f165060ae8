"""Valid sample configuration files."""

GOOD = """
id = "node-0"
raft_addr = "10.0.0.10:9430"
peer = ["node-0=10.0.0.10:9430"]
chain_id = "testnet-1"
validator_addr = "tcp://10.0.0.20:26659"
"""

TWO_CHAINS = """
id = "node-0"
peer = ["node-0=10.0.0.10:9430"]

[[chain]]
id = "one"
validator_addr = ["tcp://10.0.0.20:26659", "unix:///run/one.sock"]
key = "priv/one/key.json"

[[chain]]
id = "two"
validator_addr = "tcp://10.0.0.30:26659"
key = "/etc/keys/two.json"
state = "priv/two.json"
on_outage = "refuse"
"""
