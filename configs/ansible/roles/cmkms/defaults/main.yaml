# Paths on the controller are relative to the inventory file.
#
# Of these variables, only cmkms_archive changes an existing installation. If another one differs from a host's settings,
# the playbook reports that it was not applied.

# The first four variables must be the same on every host.

# The release to install or upgrade to. The default is the archive that this role was unpacked from or, in a checkout,
# the one that `make dist` built last.
cmkms_archive: ""
# Required.
cmkms_chain_id: ""
# The path of the validator's priv_validator_key.json, not its content. The file may be encrypted with ansible-vault.
cmkms_key_file: ""
# Split the key into shares. Without a key file, the replicas generate a new key that no host ever holds. The former
# spelling, `shares: true`, still works with a warning; any other value of `shares` belongs to another role.
cmkms_shares: "{{ shares | default(false) | string | lower in ['true', 'yes'] }}"

# Per host: the address at which the replicas reach it, if that differs from the one that Ansible uses.
cmkms_address: "{{ ansible_host | default(inventory_hostname) }}"

# Per replica: its ID and its port for peer traffic.
cmkms_id: "{{ inventory_hostname }}"
cmkms_peer_port: 9430
# Per replica: the RPC endpoints of the sentries, as a list or a single URL. List two independent ones.
cmkms_rpc: []
# More options for `cmkms cluster init`, such as [--log-level, debug] or [--recovery, PUBKEY]. Only --http-addr,
# --raft-addr, --rpc, --log-level and --log-format may differ between replicas.
cmkms_init_options: []

# Per node: the account that runs it (required), and the priv_validator_laddr that you will give it at the cutover. The node
# must not be using that address yet.
cmkms_node_user: ""
cmkms_node_laddr: unix:///run/cometbft/privval.sock
# Per node: the port on which its relay listens for the replicas, and more options for `cmkms relay`. The port must not be
# one of the node's. An existing relay keeps its port, even if its host is replaced.
cmkms_relay_port: 9440
cmkms_relay_options: []

ansible_python_interpreter: auto_silent
