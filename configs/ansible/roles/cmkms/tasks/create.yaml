# The relays' IDs go into the homes, so that the replicas authenticate the relays.
- name: Generate the relay's identity key
  ansible.builtin.command: >-
    runuser -u {{ cmkms_node_user | quote }} -- {{ _cmkms_program }} relay --show-id --home {{ _cmkms_relay_home }}
    --identity {{ _cmkms_variables | cmkms_relay_identity | quote }}
  register: _cmkms_relay_id
  changed_when: _cmkms_host.relay_home == 'empty'
  when: _cmkms_is_node

# On a replica's host, `cluster init` can measure the round-trip time to the others and choose the lease duration.
- name: Generate the homes in memory
  ansible.builtin.command:
    argv: "{{ ['sh', '-c', lookup('ansible.builtin.file', 'generate-homes.sh'), 'generate-homes', _cmkms_edits] + _cmkms_options }}"
    # Without the string filter, older versions of Ansible would parse the JSON.
    stdin: "{{ (lookup('ansible.builtin.file', _cmkms_key_path) if cmkms_key_file else '-') | string }}"
  vars:
    _cmkms_edits: |
      {% for replica in _cmkms_replica_facts %}{% for edit in replica.sed_script %}
      {{ replica.id }} {{ edit }}
      {% endfor %}{% endfor %}
    _cmkms_options: "{{ lookup('ansible.builtin.template', 'init_options.j2').splitlines() }}"
  delegate_to: "{{ _cmkms_replicas[0] }}"
  run_once: true
  register: _cmkms_homes
  changed_when: false
  failed_when: false
  no_log: true

- name: Report on the homes
  ansible.builtin.debug:
    msg: "{{ _cmkms_homes.stderr_lines | default(['Cannot read ' ~ _cmkms_key_path]) }}"
  failed_when: _cmkms_homes.rc | default(1) != 0
  run_once: true

# Without it, a key that is generated as shares cannot be rebuilt, so no replica gets its home until this file is safe.
- name: Keep the recovery key
  when: "'@recovery' in _cmkms_homes.stdout"
  run_once: true
  vars:
    # A run that starts over generates another key, which must not replace this one.
    _cmkms_recovery_file: "{{ inventory_dir }}/recovery-{{ _cmkms_started }}.key"
  block:
    - name: Name the recovery key after this run
      ansible.builtin.set_fact:
        _cmkms_started: "{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}"

    - name: Save the recovery key next to the inventory
      ansible.builtin.shell:
        cmd: umask 077 && set -C && cat >{{ _cmkms_recovery_file | quote }} && sync
        stdin: "{{ (_cmkms_homes.stdout | from_yaml)['@recovery'] }}"
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
        ansible_python_interpreter: "{{ ansible_playbook_python }}"
      changed_when: true
      no_log: true

    - name: Add a reminder to move the recovery key
      ansible.builtin.set_fact:
        _cmkms_warnings: "{{ _cmkms_warnings | default([]) + [_cmkms_reminder] }}"
      vars:
        _cmkms_reminder: Move {{ _cmkms_recovery_file }} offline. With it, one surviving disk can rebuild the validator's key.

# No home is unpacked until every host has its own, so an interrupted run can always either start over or finish.
- name: Send each replica its home
  ansible.builtin.shell:
    cmd: umask 077 && base64 -d >{{ _cmkms_staged_home }} && sync {{ _cmkms_staged_home }} {{ _cmkms_home }}
    stdin: "{{ (_cmkms_homes.stdout | from_yaml)[cmkms_id | string] }}"
  changed_when: true
  no_log: true
  when: _cmkms_is_replica
