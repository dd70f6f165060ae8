- name: Install the relay
  ansible.builtin.command:
    argv: "{{ [_cmkms_release ~ '/install.sh', '--relay', _cmkms_user] + _cmkms_options + _cmkms_replica_options }}"
  vars:
    _cmkms_user: "{{ _cmkms_host.relay_user if _cmkms_host.relay_home == 'complete' else cmkms_node_user }}"
    _cmkms_replica_options: "{{ _cmkms_identities | map(attribute='line') | map('regex_replace', '^', '--replica=') | list }}"
    _cmkms_options: "{{ [] if _cmkms_host.relay_home == 'complete' else _cmkms_first_options + _cmkms_host.relay_options }}"
    _cmkms_first_options:
      - --node={{ cmkms_node_laddr }}
      - --listen={{ _cmkms_relay.relay_listen }}
      - --pub-key={{ _cmkms_key.pub_key.value }}
  throttle: 1
  register: _cmkms_relay_installation
  changed_when: true
  when:
    - _cmkms_is_node
    - _cmkms_host.relay_home != 'complete' or not _cmkms_is_home_missing
    - _cmkms_is_relay_outdated or _cmkms_reinstalled.changed | default(false)

- name: Note the relay's IDs for the remaining steps
  ansible.builtin.set_fact:
    _cmkms_host: "{{ _cmkms_host | combine(_cmkms_ids) }}"
  vars:
    _cmkms_ids:
      relay_id: "{{ _cmkms_relay_installation.stdout | regex_findall('tcp://([0-9a-f]{40})@') | first | default(_cmkms_host.relay_id) }}"
      noise_laddr: "{{ _cmkms_relay_installation.stdout | regex_findall('priv_validator_laddr = .(noise://[^\"]+)') | join }}"
  no_log: true  # an RPC URL may hold credentials
  when: _cmkms_relay_installation.stdout is defined
