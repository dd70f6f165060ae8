- name: Decide whether to update the relay on {{ _cmkms_node }}
  ansible.builtin.set_fact:
    _cmkms_updates_relay: "{{ not _cmkms_needs_relay and (_cmkms_is_relay_outdated or _cmkms_reinstalled.changed | default(false)) }}"
  when: inventory_hostname == _cmkms_node

# If an earlier update has cut a node off, the run must end while this one still votes. With only one voting node, there is
# nothing to wait for, and its relay hands over its connections.
- name: Wait until the validator can do without {{ _cmkms_node }}
  ansible.builtin.command: >-
    {{ _cmkms_command }} cluster wait {{ cmkms_chain_id | quote }} --home {{ _cmkms_home }} --without {{ _cmkms_own[0].address | quote }}
  changed_when: false
  when:
    - inventory_hostname == _cmkms_replicas[0]
    - hostvars[_cmkms_node]._cmkms_updates_relay
    - _cmkms_voting | length > 1
    - _cmkms_own != []
  vars:
    _cmkms_voting: "{{ _cmkms_chain.nodes | default([]) | selectattr('is_voting') | list }}"
    _cmkms_own: "{{ _cmkms_voting | selectattr('id', 'eq', hostvars[_cmkms_node]._cmkms_host.relay_id) | list }}"

- name: Update the relay on {{ _cmkms_node }}
  ansible.builtin.command:
    argv: "{{ [_cmkms_release ~ '/install.sh', '--relay', _cmkms_host.relay_user] + _cmkms_replica_options }}"
  changed_when: true
  when: inventory_hostname == _cmkms_node and _cmkms_updates_relay
