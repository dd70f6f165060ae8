- name: Install cmkms
  ansible.builtin.import_tasks: install.yaml

- name: Stop if a host has lost its home
  ansible.builtin.include_tasks: missing_home.yaml
  vars:
    _cmkms_configured_relays: "{{ _cmkms_node_facts | selectattr('relay_home', 'eq', 'complete') | list }}"
    _cmkms_without_home: >-
      {{ _cmkms_replica_facts | selectattr('home', 'in', ['empty', 'incomplete']) | list
         + _cmkms_node_facts | selectattr('relay_home', 'eq', 'empty') | list }}
  when: (_cmkms_configured_relays if _cmkms_is_new_cluster else _cmkms_without_home) != []

- name: Create the homes
  ansible.builtin.include_tasks: create.yaml
  when: _cmkms_is_new_cluster

- name: Start the replicas
  ansible.builtin.import_tasks: start.yaml

- name: Upgrade one replica at a time
  ansible.builtin.include_tasks: upgrade.yaml
  loop: "{{ _cmkms_replica_facts | rejectattr('replica', 'in', ['', _cmkms_version]) | map(attribute='name') | list }}"
  loop_control:
    loop_var: _cmkms_outdated

- name: Set up the relays
  ansible.builtin.import_tasks: relay.yaml

- name: Check the cluster
  ansible.builtin.import_tasks: report.yaml
