# Copy this file and fill in your own values. roles/cmkms/defaults/main.yaml describes every variable.
all:
  vars:
    ansible_user: root  # or any user who can sudo
    cmkms_chain_id: testnet-1
    cmkms_rpc: ["http://10.0.0.30:26657", "http://10.0.0.31:26657"]  # two independent sentries, not a load balancer
    cmkms_key_file: priv_validator_key.json  # relative to this file
    cmkms_shares: false  # true splits the key; without a key file, the replicas generate a new one
    cmkms_old_signer_addr: tcp://0.0.0.0:26659  # the node's current priv_validator_laddr, or none if that is empty
    # The status and the metrics need no authentication, and are served on loopback. To scrape them over a private network:
    # cmkms_init_options: [--http-addr, "{{ ansible_host }}:8080"]
    # cmkms_relay_options: [--http-addr, "{{ ansible_host }}:8081"]
  children:
    cmkms_replicas:
      hosts:
        kms-0: {ansible_host: 10.0.0.10}
        kms-1: {ansible_host: 10.0.0.11}
        kms-2: {ansible_host: 10.0.0.12}
    cmkms_nodes:
      hosts:
        validator: {ansible_host: 10.0.0.20, cmkms_node_user: cometbft}
        # Recommended: a second node keeps the validator signing while the first is down. It costs another host with a full
        # node. Leave it out if the key has a third of the voting power or more, or if cmkms_rpc lists no sentry.
        # validator-2: {ansible_host: 10.0.0.21, cmkms_node_user: cometbft}
