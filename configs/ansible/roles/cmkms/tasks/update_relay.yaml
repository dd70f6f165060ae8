- name: Update the relay on {{ _cmkms_node }}
  ansible.builtin.command:
    argv: "{{ [_cmkms_release ~ '/install.sh', '--relay', _cmkms_host.relay_user] + _cmkms_replica_options }}"
  register: _cmkms_relay_update
  changed_when: true
  when:
    - inventory_hostname == _cmkms_node
    - not _cmkms_needs_relay
    - _cmkms_is_relay_outdated or _cmkms_reinstalled.changed | default(false)

# If the update has cut a node off, the run must end while the other one still votes.
- name: Wait until the replicas serve the nodes that they served before
  ansible.builtin.command: "{{ _cmkms_command }} status --home {{ _cmkms_home }} --output json"
  register: _cmkms_later_status
  until: _cmkms_chain | cmkms_is_still_served(_cmkms_later_status.stdout | default('{}', true) | from_json)
  retries: 30
  delay: 2
  changed_when: false
  when:
    - inventory_hostname == _cmkms_replicas[0]
    - _cmkms_node != _cmkms_nodes[-1]
    - hostvars[_cmkms_node]._cmkms_relay_update is changed
