- name: Install the relay
  ansible.builtin.command:
    argv: "{{ [_cmkms_release ~ '/install.sh', '--relay', cmkms_node_user] + _cmkms_options + _cmkms_replica_options }}"
  vars:
    _cmkms_replica_options: "{{ _cmkms_identities | map(attribute='line') | map('regex_replace', '^', '--replica=') | list }}"
    _cmkms_options: "{{ [] if _cmkms_host.relay_home == 'complete' else _cmkms_first_options + _cmkms_host.relay_options }}"
    _cmkms_first_options:
      - --node={{ cmkms_node_laddr }}
      - --listen={{ _cmkms_relay.relay_listen }}
      - --pub-key={{ _cmkms_key.pub_key.value }}
  throttle: 1
  changed_when: true
  when:
    - _cmkms_is_node
    - >-
      _cmkms_host.relay != _cmkms_version or _cmkms_host.relay_user != _cmkms_host.node_user or _cmkms_reinstalled.changed | default(false)
      or _cmkms_host.relay_pins | map('lower') | symmetric_difference(_cmkms_identities | map(attribute='pin')) != []
