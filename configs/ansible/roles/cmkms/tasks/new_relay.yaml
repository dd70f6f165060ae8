- name: Install and start the new relay
  ansible.builtin.command:
    argv: "{{ [_cmkms_release ~ '/install.sh', '--relay', cmkms_node_user] + _cmkms_options + _cmkms_host.relay_options + _cmkms_replica_options }}"
  vars:
    _cmkms_options:
      - --node={{ cmkms_node_laddr }}
      - --listen={{ _cmkms_relay.relay_listen }}
      - --pub-key={{ _cmkms_key.pub_key.value }}
  register: _cmkms_relay_installation
  changed_when: true

- name: Note the relay's IDs
  ansible.builtin.set_fact:
    _cmkms_host: "{{ _cmkms_host | combine(_cmkms_ids) }}"
  vars:
    _cmkms_ids:
      relay_id: "{{ _cmkms_relay_installation.stdout | regex_findall('tcp://([0-9a-f]{40})@') | first | default(_cmkms_host.relay_id) }}"
      noise_laddr: "{{ _cmkms_relay_installation.stdout | regex_findall('priv_validator_laddr = .(noise://[^\"]+)') | join }}"
  no_log: true  # an RPC URL may hold credentials
