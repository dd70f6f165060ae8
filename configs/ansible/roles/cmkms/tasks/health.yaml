- name: Wait until every replica is healthy
  ansible.builtin.command: "{{ _cmkms_command }} cluster wait --home {{ _cmkms_home }} --all --skip-inactive"
  register: _cmkms_health
  changed_when: false
  failed_when: false  # doctor gets to explain the problem first
  when: _cmkms_is_replica

# Until the cutover, doctor reports that the cluster cannot sign, so its errors do not fail the run.
- name: Run cmkms doctor
  ansible.builtin.command: "{{ _cmkms_command }} doctor --home {{ _cmkms_home }}"
  register: _cmkms_doctor
  changed_when: false
  failed_when: _cmkms_doctor.rc not in [0, 1]
  when: _cmkms_is_replica

- name: Show what doctor found
  ansible.builtin.debug:
    msg: "{{ _cmkms_doctor.stdout_lines | reject('match', 'ok ') | list or 'No problems.' }}"
  when: _cmkms_is_replica

- name: Fail if the cluster is not healthy
  ansible.builtin.fail:
    msg: "{{ _cmkms_health.stderr_lines[-1:] | join }}. See what doctor found above."
  when: _cmkms_is_replica and _cmkms_health.rc != 0

- name: Show the remaining steps
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'next_steps.j2').splitlines() }}"
  run_once: true
  when: _cmkms_chain.guard.height == 0
