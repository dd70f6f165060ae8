- name: Check each replica
  when: _cmkms_is_replica
  check_mode: false
  block:
    # --all also waits for a node, which cannot connect before the operator has followed the remaining steps.
    - name: Wait until every replica is healthy
      ansible.builtin.command: >-
        {{ _cmkms_command }} cluster wait --home {{ _cmkms_home }} --skip-inactive {{ '' if _cmkms_awaits_node else '--all' }}
      register: _cmkms_health
      changed_when: false
      failed_when: false  # doctor gets to explain the problem first

    # Until the cutover, doctor reports that the cluster cannot sign, so only its findings about the sentries count.
    - name: Run cmkms doctor
      ansible.builtin.command: "{{ _cmkms_command }} doctor --home {{ _cmkms_home }} --output json"
      register: _cmkms_doctor
      changed_when: false
      failed_when: _cmkms_doctor.rc not in [0, 1] or _cmkms_doctor.stdout == ''

    - name: Show what doctor found
      ansible.builtin.debug:
        msg: "{{ _cmkms_lines.splitlines() }}"
      vars:
        _cmkms_lines: |-
          {% for finding in _cmkms_findings %}
          {{ 'error   ' if finding.kind == 'bad' else 'warning ' }}{{ finding.about }}: {{ finding.text }}
          {% else %}
          No problems.
          {% endfor %}
      when: _cmkms_has_signed or _cmkms_health.rc != 0

- name: Repeat the steps for a new node, which have scrolled away
  ansible.builtin.debug:
    msg: "{{ _cmkms_node_steps }}"
  run_once: true
  when: _cmkms_has_signed and _cmkms_planned_edits is defined

- name: Fail if a replica has a problem
  when: _cmkms_is_replica
  block:
    - name: Fail if the cluster is not healthy
      ansible.builtin.fail:
        msg: "{{ _cmkms_health.stderr_lines[-1:] | join }}. See what doctor found above."
      when: _cmkms_health.rc != 0

    # sentries.yaml asks only for /status, whereas doctor makes the same calls as a guard.
    - name: Fail if a guard could not use the sentry
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: {{ _cmkms_failures | join(' ') }}"
      vars:
        _cmkms_failures: >-
          {{ _cmkms_sentry_problems
             or _cmkms_sentry_findings | selectattr('code', 'eq', 'rpc-fails') | map(attribute='text') | list }}
      when: _cmkms_failures != [] and not _cmkms_is_new_key
