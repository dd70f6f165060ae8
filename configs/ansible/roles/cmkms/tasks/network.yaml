- name: Listen on the ports that the replicas will dial
  cmkms_network:
    ports: "{{ inventory_hostname | cmkms_ports(_cmkms_replica_facts, _cmkms_node_facts, _cmkms_has_signed) }}"
    address: "{{ _cmkms_host.address }}"
    node_rpc: "{{ _cmkms_relay_settings.node_rpc | default('http://127.0.0.1:26657') if _cmkms_is_node else 'none' }}"
    chain_id: "{{ cmkms_chain_id | string }}"
  vars:
    _cmkms_relay_settings: "{{ _cmkms_host.saved_relay or _cmkms_host.relay_settings }}"
  register: _cmkms_listener
  no_log: true  # an RPC URL may hold credentials

- name: Connect from every replica to its peers, the relays and the sentries
  cmkms_network:
    targets: "{{ _cmkms_replica | cmkms_targets(_cmkms_replica_facts, _cmkms_node_facts, _cmkms_listeners) }}"
    sentries: "{{ _cmkms_replica.settings.rpc | default([]) }}"
    node_heights: "{{ _cmkms_listeners.values() | selectattr('height', 'defined') | map(attribute='height') | list }}"
    chain_id: "{{ cmkms_chain_id | string }}"
  vars:
    _cmkms_replica: "{{ _cmkms_replica_facts | selectattr('name', 'eq', inventory_hostname) | first }}"
    _cmkms_listeners: "{{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, '_cmkms_listener'))) }}"
  register: _cmkms_probe
  no_log: true
  when: _cmkms_is_replica

- name: Stop listening
  cmkms_network:
    stop: "{{ _cmkms_listener.stand_in }}"
  when: _cmkms_listener.stand_in != ''

- name: Check the connections
  ansible.builtin.assert:
    that: _cmkms_problems == []
    fail_msg: "{{ _cmkms_problems | map('regex_replace', '^', inventory_hostname ~ ': ') | join(' ') }}"
    quiet: true
  vars:
    _cmkms_problems: >-
      {{ _cmkms_listener.problems + _cmkms_probe.problems | default([])
         + (_cmkms_probe.sentry_problems if _cmkms_is_replica and not _cmkms_is_new_key else []) }}

# A cluster that is already signing may be partway through its move to a relay.
- name: Check that every replica dials every relay
  run_once: true
  vars:
    _cmkms_unused: "{{ _cmkms_replica_facts | cmkms_unused_relays(_cmkms_node_facts) }}"
  when: _cmkms_unused != []
  block:
    - name: Stop if the cutover would fail
      ansible.builtin.fail:
        msg: "{{ _cmkms_unused | join(' ') }}"
      when: not _cmkms_has_signed

    - name: Warn about the unused relays
      ansible.builtin.set_fact:
        _cmkms_warnings: "{{ _cmkms_warnings + _cmkms_unused }}"
