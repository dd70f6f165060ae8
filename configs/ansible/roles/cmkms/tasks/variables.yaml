# A node's host may be lost. The run then fails in report.yaml, once it has checked the other hosts too.
- name: Gather facts
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", network, service_mgr]
  any_errors_fatal: false

- name: Check that every replica responded
  ansible.builtin.fail:
    msg: >-
      The playbook needs every replica, but could not inspect {{ _cmkms_replicas | difference(ansible_play_hosts) | join(', ') }}
      (see the error above). If a host is lost, see 'Host lost' in docs/INCIDENTS.md.
  run_once: true
  when: _cmkms_replicas | difference(ansible_play_hosts) != []

- name: Look for keys in the variables that refer to facts
  ansible.builtin.import_tasks: misplaced_keys.yaml

# A value may refer to a variable that is defined only on the hosts that use it.
- name: Evaluate each host's variables
  ansible.builtin.set_fact:
    _cmkms_variables: "{{ dict(_cmkms_known | zip(_cmkms_lines.splitlines() | map('from_json'))) }}"
  vars:
    _cmkms_lines: |
      {% for name in _cmkms_known %}
      {{ lookup('ansible.builtin.vars', name, default='(undefined)') | cmkms_texts | default(['(undefined)']) | to_json }}
      {% endfor %}
  no_log: true  # an RPC URL may hold credentials
