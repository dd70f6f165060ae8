# None of these checks can show that it was wrong to connect a node, so they do not hold that up.
- name: Check the sentries
  ansible.builtin.import_tasks: sentries.yaml

- name: Read the signing threshold
  ansible.builtin.command: "{{ _cmkms_command }} shares show --home {{ _cmkms_home }} --output json -- {{ cmkms_chain_id | quote }}"
  delegate_to: "{{ _cmkms_first_running }}"
  run_once: true
  register: _cmkms_shares_shown
  changed_when: false
  failed_when: false  # the health check explains a problem with the shares
  check_mode: false
  when: not _cmkms_is_unfinished and _cmkms_keys.stdout is defined and _cmkms_is_in_shares

- name: Compare the inventory with the cluster
  ansible.builtin.set_fact:
    _cmkms_warnings: >-
      {{ (_cmkms_hosts | cmkms_review).warnings + _cmkms_hosts | cmkms_not_applied
         + (lookup('ansible.builtin.template', 'key_differences.j2') or '').splitlines() | select | list
         + _cmkms_node_changes.warnings
         + ([_cmkms_postponement] if _cmkms_postpones_upgrade and _cmkms_outdated_replicas else []) }}
  vars:
    _cmkms_postponement: The upgrade to {{ _cmkms_version }} is postponed until the new node votes. Run the playbook again then.
  run_once: true

- name: Show the warnings before any failure that they may explain
  ansible.builtin.import_tasks: warnings.yaml

- name: Stop if any check has failed
  ansible.builtin.import_tasks: report.yaml
