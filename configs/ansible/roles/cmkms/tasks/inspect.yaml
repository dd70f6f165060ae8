# Collect everything that the later tasks know about a host in one fact, _cmkms_host. Nothing here changes the host.
- name: Inspect the installation
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - "{{ lookup('ansible.builtin.file', 'inspect.sh') }}"
      - inspect  # the script's name, followed by its arguments
      - "{{ _cmkms_home }}"
      - "{{ _cmkms_staged_home }}"
      - "{{ cmkms_node_user if _cmkms_is_node else 'root' }}"
      - "{{ _cmkms_variables | cmkms_relay_identity }}"
  register: _cmkms_inspection
  changed_when: false
  check_mode: false

- name: Combine the findings with the saved settings and the inventory
  vars:
    _cmkms_found: "{{ _cmkms_inspection.stdout | from_json }}"
    _cmkms_has_replica_home: "{{ _cmkms_is_replica and _cmkms_found.home == 'complete' }}"
    _cmkms_has_relay_home: "{{ _cmkms_is_node and _cmkms_found.relay_home == 'complete' }}"
  block:
    # The host's default Python may be too old to parse TOML.
    - name: Read the saved settings
      ansible.builtin.command:
        argv:
          - /opt/cmkms/bin/python
          - -Ic
          - "{{ lookup('ansible.builtin.file', 'read_config.py') }}"
          - "{{ cmkms_chain_id }}"
          - "{{ _cmkms_home ~ '/config.toml' if _cmkms_has_replica_home else '' }}"
          - "{{ _cmkms_relay_home ~ '/config.toml' if _cmkms_has_relay_home else '' }}"
          - /proc/{{ _cmkms_found.replica_pid }}
      register: _cmkms_saved
      changed_when: false
      check_mode: false
      no_log: true  # an RPC URL may hold credentials
      when: _cmkms_found.runs and _cmkms_found.installed != ''

    # Facts are visible to the other hosts, whereas role defaults are not.
    - name: Record the findings
      ansible.builtin.set_fact:
        _cmkms_host: >-
          {{ _cmkms_found | combine(_cmkms_basics, _cmkms_saved_settings) | cmkms_describe(_cmkms_local_addresses) }}
      vars:
        _cmkms_basics:
          name: "{{ inventory_hostname }}"
          is_replica: "{{ _cmkms_is_replica }}"
          is_node: "{{ _cmkms_is_node }}"
          has_home: "{{ _cmkms_has_replica_home or _cmkms_has_relay_home }}"
          variables: "{{ _cmkms_variables }}"
          given: "{{ hostvars[inventory_hostname] | list | intersect(_cmkms_known) }}"  # the variables that the inventory sets
          saved: {}
          saved_relay: {}
        # This is empty if the previous task was skipped.
        _cmkms_saved_settings: "{{ _cmkms_saved.stdout | default('{}') | from_json }}"
        _cmkms_local_addresses: "{{ ansible_facts.all_ipv4_addresses | default([]) + ansible_facts.all_ipv6_addresses | default([]) }}"
      no_log: true
