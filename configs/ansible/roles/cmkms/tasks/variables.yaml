- name: Gather facts
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", network, service_mgr]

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
