# The validator may be missing blocks, so anything that can wait belongs after this file.
- name: Set up the new relays
  when: _cmkms_needs_relay and not ansible_check_mode
  block:
    - name: Unpack the release
      ansible.builtin.import_tasks: unpack.yaml

    - name: Install the relay
      ansible.builtin.import_tasks: new_relay.yaml

- name: Compare the relays with those that the replicas dial
  ansible.builtin.set_fact:
    _cmkms_planned_edits: "{{ _cmkms_node_changes.edits }}"
  run_once: true

- name: Update validator_addr
  cmkms_validator_addr:
    path: "{{ _cmkms_home }}/config.toml"
    program: "{{ _cmkms_program }}"
    chain_id: "{{ cmkms_chain_id | string }}"
    add: "{{ _cmkms_planned_edits[inventory_hostname]['add'] }}"
    remove: "{{ _cmkms_planned_edits[inventory_hostname]['remove'] }}"
  vars:
    ansible_python_interpreter: /opt/cmkms/bin/python  # the host's default Python may be too old to parse TOML
  register: _cmkms_edit
  failed_when: false  # the edit becomes one of the operator's steps, which a failure would withhold
  when:
    - inventory_hostname in _cmkms_planned_edits
    - _cmkms_planned_edits[inventory_hostname].override == ''

- name: Show the steps that connect a new node
  ansible.builtin.debug:
    msg: "{{ _cmkms_node_steps }}"
  run_once: true
  when: _cmkms_has_signed
