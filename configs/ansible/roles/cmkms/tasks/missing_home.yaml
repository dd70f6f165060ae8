- name: Show the recovery procedure
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'missing_home.j2').splitlines() }}"
  run_once: true

- name: Stop, because a home is missing
  ansible.builtin.fail:
    msg: >-
      A home is missing, and no existing home was changed.
      {{ 'Run the playbook without --check to install cmkms first.' if ansible_check_mode
         else 'Follow the procedure above, then run the playbook again.' }}
  run_once: true
