- name: Install cmkms
  ansible.builtin.import_tasks: install.yaml

- name: Stop if a host has lost its home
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
  loop: "{{ _cmkms_outdated_replicas }}"
  loop_control:
    loop_var: _cmkms_outdated

- name: Set up the relays
  ansible.builtin.import_tasks: relay.yaml

- name: Check the cluster
  ansible.builtin.import_tasks: health.yaml

- name: Show the remaining steps
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'next_steps.j2').splitlines() }}"
  run_once: true
  when: not _cmkms_has_signed
