- name: Look for keys in the variables
  ansible.builtin.import_tasks: misplaced_keys.yaml

- name: Check the inventory
  ansible.builtin.assert:
    that: _cmkms_problems == []
    fail_msg: "{{ _cmkms_problems | join(' ') }}"
    quiet: true
  vars:
    _cmkms_unknown: "{{ query('ansible.builtin.varnames', '^cmkms_') | difference(_cmkms_known) }}"
    _cmkms_problems: "{{ _cmkms_checks | rejectattr('ok') | map(attribute='problem') | list }}"
    _cmkms_checks:
      - ok: "{{ _cmkms_unknown == [] }}"
        problem: Unknown variable {{ _cmkms_unknown | join(', ') }}; the variables are {{ _cmkms_known | join(', ') }}.
      - ok: "{{ 1 < _cmkms_replicas | length < 10 }}"
        problem: List three or five hosts in the cmkms_replicas group.
      - ok: "{{ (_cmkms_replicas + _cmkms_listed_nodes) | difference(ansible_play_hosts) == [] }}"
        problem: The play must include every replica and node, so do not use --limit or serial.
      - ok: "{{ cmkms_chain_id is not none and cmkms_chain_id | string != '' }}"
        problem: Set cmkms_chain_id to the chain_id in the genesis file.
      - ok: "{{ cmkms_shares | string | lower in ['true', 'false', 'yes', 'no'] }}"
        problem: Set cmkms_shares to true or false.
      # If this were ignored, every replica would get the whole key. Any other value of `shares` belongs to another role.
      - ok: "{{ shares | default(false) | string | lower not in ['true', 'yes'] }}"
        problem: The playbook does not read `shares`. Remove it, and set cmkms_shares to true to split the key.
      - ok: "{{ cmkms_archive is falsy or _cmkms_archive_path is file }}"
        problem: >-
          cmkms_archive does not name a file. Set it to the path of a release's cmkms-VERSION.tar.gz, either absolute or
          relative to {{ inventory_dir }}.
      - ok: "{{ cmkms_relay_port | string is match('[1-9][0-9]*$') and cmkms_relay_port | int < 65536 }}"
        problem: Set cmkms_relay_port to a port number.
      - ok: "{{ not _cmkms_is_node or cmkms_node_user is truthy }}"
        problem: Set cmkms_node_user to the account that runs the node on {{ inventory_hostname }}.

- name: Find the archive
  ansible.builtin.set_fact:
    _cmkms_archive: "{{ _cmkms_archive_path if cmkms_archive else _cmkms_built }}"
  vars:
    _cmkms_top: "{{ (role_path ~ '/../../../..') | realpath | quote }}"
    _cmkms_candidates: "{{ _cmkms_top }}/dist/cmkms-*.tar.gz {{ _cmkms_top }}.tar.gz"
    _cmkms_built: "{{ lookup('ansible.builtin.pipe', 'ls -t ' ~ _cmkms_candidates ~ ' 2>/dev/null | head -n 1') }}"
  run_once: true

- name: Read the version from the archive
  ansible.builtin.set_fact:
    _cmkms_version: >-
      {{ lookup('ansible.builtin.pipe', 'tar -tzf ' ~ _cmkms_archive | quote ~ ' 2>/dev/null | head -n 1')
         | regex_findall('^cmkms-([^/]+)/$') | join }}
  run_once: true

- name: Check the archive
  ansible.builtin.assert:
    that: _cmkms_version != ''
    fail_msg: >-
      {{ _cmkms_archive ~ ' is not a cmkms release archive.' if _cmkms_archive else 'No archive was found.' }}
      Run `make dist`, or set cmkms_archive to the path of a release's cmkms-VERSION.tar.gz.
    quiet: true
  run_once: true
