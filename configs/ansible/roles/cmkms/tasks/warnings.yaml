- name: Show the warnings
  ansible.builtin.debug:
    msg: "{{ _cmkms_warnings | map('regex_replace', '^', 'WARNING: ') | list }}"
  run_once: true
  when: _cmkms_warnings | default([]) != []
