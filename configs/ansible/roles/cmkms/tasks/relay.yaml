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
  changed_when: true
  when: _cmkms_is_node and (_cmkms_is_relay_outdated or _cmkms_reinstalled.changed | default(false))
