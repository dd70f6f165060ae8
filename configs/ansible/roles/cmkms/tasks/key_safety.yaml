# Only the creation of a cluster sends keys through Ansible. Many settings can turn pipelining off, so measure the outcome:
# a module that was not pipelined runs from a file, which appears on its interpreter's command line.
- name: Test whether pipelining is in effect
  ansible.builtin.command:
    argv: [sh, -c, 'tr "\0" " " </proc/$PPID/cmdline']
  register: _cmkms_interpreter
  changed_when: false
  check_mode: false

- name: Check that Ansible would not expose the keys
  ansible.builtin.assert:
    that: _cmkms_problems == []
    fail_msg: "{{ _cmkms_problems | join(' ') }}"
    quiet: true
  vars:
    _cmkms_problems: "{{ _cmkms_checks | rejectattr('ok') | map(attribute='problem') | list }}"
    _cmkms_checks:
      - ok: "{{ _cmkms_interpreter.stdout is not search('AnsiballZ|[.]py( |$)') }}"
        problem: >-
          Pipelining is not in effect on {{ inventory_hostname }}, so Ansible would write the keys to temporary files.
          {{ 'Unset ANSIBLE_KEEP_REMOTE_FILES (keep_remote_files in ansible.cfg).'
             if lookup('ansible.builtin.config', 'DEFAULT_KEEP_REMOTE_FILES') else _cmkms_usual_causes }}
      - ok: "{{ not lookup('ansible.builtin.config', 'DEFAULT_DEBUG') }}"
        problem: In debug mode, Ansible would print the keys. Unset ANSIBLE_DEBUG (debug in ansible.cfg).
    _cmkms_usual_causes: >-
      The usual causes are become_method su, a connection plugin other than ssh, -t in the SSH arguments, and an extra
      variable that turns ansible_pipelining off. Use the ssh plugin with sudo, or log in as root with ansible_become=false.

- name: Check the key file
  ansible.builtin.assert:
    that: _cmkms_key_type == 'ed25519' or _cmkms_key_type == 'secp256k1' and not _cmkms_wants_shares
    fail_msg: >-
      {{ 'Only Ed25519 keys can be split into shares. Set cmkms_shares to false.' if _cmkms_key_type
         else _cmkms_key_path ~ " does not hold a consensus key. Set cmkms_key_file to the validator's priv_validator_key.json." }}
    quiet: true
  vars:
    _cmkms_key_type: "{{ lookup('ansible.builtin.file', _cmkms_key_path) | cmkms_key_type }}"
  run_once: true
  when: cmkms_key_file is truthy
