# The checks collect each host's problems in _cmkms_obstacles, so that one run reports them all.
- name: List the problems
  ansible.builtin.debug:
    msg: "{{ _cmkms_all_problems }}"
  run_once: true
  when: _cmkms_all_problems != []

- name: Stop if there are any
  ansible.builtin.fail:
    msg: Correct the problems listed above, and run the playbook again.
  run_once: true
  when: _cmkms_all_problems != []
