- name: Listen on the ports that the replicas will dial
  cmkms_network:
    ports: "{{ inventory_hostname | cmkms_ports(_cmkms_replica_facts, _cmkms_node_facts, _cmkms_has_signed) }}"
    stand_in: "{{ _cmkms_stand_in }}"
    address: "{{ _cmkms_host.address }}"
    node_rpc: "{{ _cmkms_relay_settings.node_rpc | default('http://127.0.0.1:26657') if _cmkms_is_node else 'none' }}"
    chain_id: "{{ cmkms_chain_id | string }}"
  vars:
    _cmkms_relay_settings: "{{ _cmkms_host.saved_relay or _cmkms_host.relay_settings }}"
  register: _cmkms_listener
  no_log: true  # an RPC URL may hold credentials

- name: Connect from every replica to its peers and the relays
  cmkms_network:
    targets: "{{ _cmkms_replica | cmkms_targets(_cmkms_replica_facts, _cmkms_node_facts, _cmkms_listeners) }}"
  register: _cmkms_probe
  no_log: true
  when: _cmkms_is_replica

- name: Stop listening
  cmkms_network:
    stand_in: "{{ _cmkms_stand_in }}"
  when: _cmkms_listener.tokens.values() | select | list != []

- name: Check the connections
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_obstacles + _cmkms_problems | map('regex_replace', '^', inventory_hostname ~ ': ') | list }}"
  vars:
    _cmkms_problems: "{{ _cmkms_listener.problems + _cmkms_probe.problems | default([]) }}"
