# The playbook of the members' release would refuse a host that has a newer one.
- name: Install cmkms
  ansible.builtin.import_tasks: install.yaml
  when: not _cmkms_lacks_inviter

- name: Stop if a replica has lost its home
  ansible.builtin.include_tasks: missing_home.yaml
  when: _cmkms_is_home_missing

- name: Create the homes
  ansible.builtin.include_tasks: create.yaml
  when: _cmkms_is_new_cluster

- name: Start the replicas and the relays
  ansible.builtin.include_tasks: start.yaml
  when: _cmkms_is_unfinished

# No replica may restart while it is the only one that a relay accepts.
- name: Update the relays first, because one rejects a replica
  ansible.builtin.include_tasks: update_relay.yaml
  loop: "{{ _cmkms_nodes if _cmkms_updates_relays_first else [] }}"
  loop_control:
    loop_var: _cmkms_node

- name: Upgrade one replica at a time
  ansible.builtin.include_tasks: upgrade.yaml
  loop: "{{ _cmkms_upgraded_replicas }}"
  loop_control:
    loop_var: _cmkms_outdated

# With `throttle`, Ansible would go on to the second relay after the first had failed.
- name: Update one relay at a time
  ansible.builtin.include_tasks: update_relay.yaml
  loop: "{{ [] if _cmkms_updates_relays_first else _cmkms_nodes }}"
  loop_control:
    loop_var: _cmkms_node

- name: Check the cluster
  ansible.builtin.import_tasks: health.yaml

- name: Show the remaining steps
  ansible.builtin.debug:
    msg: >-
      {{ _cmkms_node_changes | cmkms_cutover_steps(_cmkms_key.address, cmkms_chain_id | string, _cmkms_replicas[0],
         results=_cmkms_edit_results, is_new_key=_cmkms_is_new_key,
         has_sentry='no-sentry' not in _cmkms_sentry_findings | map(attribute='code')) }}
  run_once: true
  when: not _cmkms_has_signed
