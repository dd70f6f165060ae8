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
