# Paths on the controller are relative to the inventory file.
#
# Of these variables, only cmkms_archive and cmkms_retired_addrs change an existing installation. If another one differs from
# a host's settings, the playbook reports that it was not applied.

# The first five variables must be the same on every host.

# The release to install or upgrade to. The default is the archive that this role was unpacked from or, in a checkout,
# the one that `make dist` built last.
cmkms_archive: ""
# Required.
cmkms_chain_id: ""
# The path of the validator's priv_validator_key.json, not its content. The file may be encrypted with ansible-vault.
cmkms_key_file: ""
# Split the key into shares. Without a key file, the replicas generate a new key that no host ever holds.
cmkms_shares: false
# The addresses of nodes that are gone for good, as HOST:PORT or as in validator_addr. The playbook removes each from the
# replicas' validator_addr once they no longer serve a node through it.
cmkms_retired_addrs: []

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

# Per node: the account that runs it (required), and the priv_validator_laddr that you will give it at the cutover.
cmkms_node_user: ""
cmkms_node_laddr: unix:///run/cometbft/privval.sock
# Per node: the priv_validator_laddr at which its old signer serves it now, or `none` if it has no remote signer. Required
# until the cluster is activated, and ignored from then on.
cmkms_old_signer_addr: ""
# Per node: the port on which its relay listens for the replicas, and more options for `cmkms relay`. The port must not be
# one of the node's. An existing relay keeps its port.
cmkms_relay_port: 9440
cmkms_relay_options: []

ansible_python_interpreter: auto_silent
