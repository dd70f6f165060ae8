- name: Install cmkms
  ansible.builtin.import_tasks: install.yaml

# The remaining replicas may be enough to sign, so a new node must not wait for the lost one.
- name: Set up the new relays
  ansible.builtin.include_tasks: relay.yaml
  when: _cmkms_is_home_missing and _cmkms_chain != {}

- name: Stop if a replica has lost its home
  ansible.builtin.include_tasks: missing_home.yaml
  when: _cmkms_is_home_missing

- name: Create the homes
  ansible.builtin.include_tasks: create.yaml
  when: _cmkms_is_new_cluster

- name: Start the replicas
  ansible.builtin.include_tasks: start.yaml
  when: _cmkms_is_unfinished

- name: Upgrade one replica at a time
  ansible.builtin.include_tasks: upgrade.yaml
  loop: "{{ _cmkms_upgraded_replicas }}"
  loop_control:
    loop_var: _cmkms_outdated

- name: Set up the relays
  ansible.builtin.import_tasks: relay.yaml

- name: Check the cluster
  ansible.builtin.import_tasks: health.yaml

- name: Show the remaining steps
  ansible.builtin.debug:
    msg: >-
      {{ _cmkms_node_changes | cmkms_cutover_steps(_cmkms_node_facts, _cmkms_key.address, cmkms_chain_id | string, _cmkms_replicas[0],
         is_new_key=_cmkms_is_new_key, has_sentry='no-sentry' not in _cmkms_sentry_findings | map(attribute='code')) }}
  run_once: true
  when: not _cmkms_has_signed
