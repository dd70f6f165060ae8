# None of these checks can show that it was wrong to connect a node, so they do not hold that up.
- name: Query the sentries from every replica
  cmkms_network:
    targets: []
    sentries: "{{ _cmkms_replica.settings.rpc | default([]) }}"
    node_heights: "{{ _cmkms_listeners.values() | selectattr('height', 'defined') | map(attribute='height') | list }}"
    chain_id: "{{ cmkms_chain_id | string }}"
  register: _cmkms_sentry_probe
  no_log: true  # an RPC URL may hold credentials
  when: _cmkms_is_replica

# A sentry that is down must not hold up the recovery of a validator, so health.yaml reports it afterward.
- name: Record the sentries' problems
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_obstacles + _cmkms_sentry_probe.sentry_problems | map('regex_replace', '^', inventory_hostname ~ ': ') | list }}"
  vars:
    _cmkms_needs_sentry: "{{ _cmkms_upgraded_replicas != [] if _cmkms_has_signed else not _cmkms_is_new_key }}"
  when:
    - _cmkms_sentry_probe.sentry_problems | default([]) != []
    - _cmkms_needs_sentry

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
         + ((lookup('ansible.builtin.template', 'node_warnings.j2') or '').splitlines() | select | list if _cmkms_has_signed else []) }}
  run_once: true

- name: Show the warnings before any failure that they may explain
  ansible.builtin.import_tasks: warnings.yaml

- name: Stop if any check has failed
  ansible.builtin.import_tasks: report.yaml
