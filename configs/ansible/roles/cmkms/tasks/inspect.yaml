- name: Gather facts
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", network, pkg_mgr, service_mgr]

- name: Look for keys in the variables that refer to facts
  ansible.builtin.import_tasks: misplaced_keys.yaml

- name: Inspect the installation
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'inspect.sh') }}", inspect, "{{ _cmkms_home }}", "{{ _cmkms_staged_home }}",
           "{{ cmkms_node_user }}"]
  register: _cmkms_inspection
  changed_when: false
  check_mode: false

- name: Find the addresses that the node uses
  cmkms_node_addresses:
    user: "{{ cmkms_node_user }}"
    relay_home: "{{ _cmkms_relay_home }}"
  register: _cmkms_addresses
  when: _cmkms_is_node

# Facts are visible to the other hosts, whereas role defaults are not.
- name: Record the findings
  ansible.builtin.set_fact:
    _cmkms_host: "{{ _cmkms_inspection.stdout | from_json | combine(_cmkms_settings, _cmkms_addresses.found | default({})) }}"
  vars:
    _cmkms_bracketed: "{{ '[%s]' % cmkms_address if ':' in cmkms_address else cmkms_address }}"
    _cmkms_settings:
      name: "{{ inventory_hostname }}"
      id: "{{ cmkms_id }}"
      peer: "{{ cmkms_id }}={{ _cmkms_bracketed }}:{{ cmkms_peer_port }}"
      peer_port: "{{ cmkms_peer_port }}"
      address: "{{ cmkms_address }}"
      relay_port: "{{ cmkms_relay_port }}"
      relay_options: "{{ _cmkms_relay_options if _cmkms_is_node else [] }}"
      node_user: "{{ cmkms_node_user }}"
      node_laddr: "{{ cmkms_node_laddr }}"
      # A host cannot listen on its address if that is behind NAT, or is a name that resolves to loopback.
      owns_address: "{{ cmkms_address in ansible_facts.all_ipv4_addresses | default([]) + ansible_facts.all_ipv6_addresses | default([]) }}"

- name: Check the hosts
  ansible.builtin.assert:
    that: _cmkms_problems == []
    fail_msg: "{{ _cmkms_problems | join(' ') }}"
    quiet: true
  vars:
    _cmkms_problems: "{{ _cmkms_checks | rejectattr('ok') | map(attribute='problem') | list }}"
    _cmkms_checks:
      - ok: "{{ ansible_facts.service_mgr == 'systemd' }}"
        problem: "{{ inventory_hostname }} does not run systemd, which the playbook requires."
      - ok: "{{ not _cmkms_is_node or _cmkms_host.has_node_user }}"
        problem: "{{ inventory_hostname }} has no user {{ cmkms_node_user }}. Set cmkms_node_user to the account that runs the node."
      - ok: "{{ (_cmkms_host.installed or '0') is version(_cmkms_version, '<=', version_type='pep440') }}"
        problem: >-
          {{ inventory_hostname }} has cmkms {{ _cmkms_host.installed }}, which is newer than {{ _cmkms_archive }}.
          The playbook does not downgrade, so set cmkms_archive to a newer archive.
      # Starting a service that an operator stopped could bring a second signer online.
      - ok: "{{ not _cmkms_is_replica or _cmkms_host.home != 'complete' or _cmkms_host.replica != '' }}"
        problem: >-
          The replica on {{ inventory_hostname }} is stopped. If no other signer has taken over the key, start it with
          `sudo systemctl enable --now cmkms`. If it does not start, see `journalctl -u cmkms`.
      - ok: "{{ not _cmkms_is_node or _cmkms_host.relay_home != 'complete' or _cmkms_host.relay != '' }}"
        problem: >-
          The relay on {{ inventory_hostname }} is stopped. If the node should use it, start it with
          `sudo systemctl start cmkms-relay`. Otherwise, remove the host from the cmkms_nodes group.
      - ok: "{{ not _cmkms_is_new_cluster or cmkms_key_file is truthy or cmkms_shares | bool }}"
        problem: Set cmkms_key_file to the validator's priv_validator_key.json, or set cmkms_shares to true to generate a new key.
      - ok: "{{ not _cmkms_is_new_cluster or cmkms_key_file is falsy or _cmkms_key_path is file }}"
        # The value is not shown, because it could be a key in a form that validate.yaml does not recognize.
        problem: >-
          cmkms_key_file does not name a file. Set it to the path of the validator's priv_validator_key.json, either absolute
          or relative to {{ inventory_dir }}.
      - ok: "{{ not _cmkms_is_new_cluster or _cmkms_nodes != [] or '--validator-addr' in _cmkms_init_options | join(' ') }}"
        problem: List the validator's host in the cmkms_nodes group.
