- name: Show the recovery procedure
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'missing_home.j2').splitlines() }}"
  run_once: true

- name: Stop, because a replica is missing
  ansible.builtin.fail:
    msg: >-
      A replica is missing from the cluster.
      {{ 'Run the playbook without --check to install cmkms first.' if ansible_check_mode and _cmkms_lacks_program
         else 'Follow the procedure above, then run the playbook again.' }}
  vars:
    _cmkms_lacks_program: "{{ _cmkms_replica_facts | rejectattr('runs') | list != [] and not _cmkms_lacks_inviter }}"
  run_once: true
